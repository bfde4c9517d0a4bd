#pragma once

#include <cstddef>
#include <deque>
#include <memory>
#include <optional>

#include "paceline/base/bytes.h"
#include "paceline/base/mutex.h"
#include "paceline/cuda/context.h"

namespace paceline::cuda {

// Provides a GPU's memory for vectors and payloads. It reuses them, because freeing one waits for
// all of the script's kernels. It is thread-safe, and a buffer may outlive it.
class Memory : public std::enable_shared_from_this<Memory> {
 public:
  explicit Memory(std::shared_ptr<const Context> context) : context_(std::move(context)) {}

  // From now on, take() may use the device's memory while `reserve` bytes stay free.
  void allow(std::size_t reserve) PACELINE_EXCLUDES(mutex_);
  // Returns null before allow(). After the first lack of room, it only reuses buffers.
  Result<MutablePayload> take(std::size_t size) PACELINE_EXCLUDES(mutex_);
  // Returns memory that one launch needs. It is pinned memory of the host if the device is full.
  Result<MutablePayload> take_workspace(std::size_t size) const;

 private:
  Result<MutablePayload> make(std::size_t size, std::size_t reserve) PACELINE_EXCLUDES(mutex_);
  void give_back(MutablePayload buffer) PACELINE_EXCLUDES(mutex_);

  std::shared_ptr<const Context> context_;
  Mutex mutex_;
  std::optional<std::size_t> reserve_ PACELINE_GUARDED_BY(mutex_);  // Null: no new buffers.
  std::deque<MutablePayload> cached_ PACELINE_GUARDED_BY(mutex_);   // Oldest first.
};

}  // namespace paceline::cuda
