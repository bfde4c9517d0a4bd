#pragma once

#include <cstddef>
#include <deque>
#include <memory>

#include "paceline/base/bytes.h"
#include "paceline/base/mutex.h"
#include "paceline/cuda/context.h"

namespace paceline::cuda {

// Returns null if the device is full.
Result<MutablePayload> allocate_on_device(const std::shared_ptr<const Context>& context,
                                          std::size_t size);
Result<MutablePayload> allocate_pinned(const std::shared_ptr<const Context>& context,
                                       std::size_t size);

// Provides a GPU's memory for vectors and payloads. It reuses them, because freeing one waits for
// all of the script's kernels. It is thread-safe, and a buffer may outlive it.
class Memory : public std::enable_shared_from_this<Memory> {
 public:
  explicit Memory(std::shared_ptr<const Context> context) : context_(std::move(context)) {}

  // From now on, take() may use the device's memory while `reserve` bytes stay free.
  void allow(std::size_t reserve) PACELINE_EXCLUDES(mutex_);
  // Returns null before allow(). After the first lack of room, it only reuses buffers.
  Result<MutablePayload> take(std::size_t size) PACELINE_EXCLUDES(mutex_);

  const std::shared_ptr<const Context>& context() const { return context_; }
  std::size_t reserve() PACELINE_EXCLUDES(mutex_);

 private:
  // Returns null if the device would have fewer than `reserve` free bytes.
  Result<MutablePayload> make(std::size_t size, std::size_t reserve) const;
  void give_back(MutablePayload buffer) PACELINE_EXCLUDES(mutex_);

  std::shared_ptr<const Context> context_;
  Mutex mutex_;
  std::size_t reserve_ PACELINE_GUARDED_BY(mutex_) = 0;
  bool may_grow_ PACELINE_GUARDED_BY(mutex_) = false;
  std::deque<MutablePayload> cached_ PACELINE_GUARDED_BY(mutex_);  // Oldest first.
};

}  // namespace paceline::cuda
