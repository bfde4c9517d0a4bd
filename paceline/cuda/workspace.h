#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <utility>

#include "paceline/cuda/memory.h"

namespace paceline::cuda {

// Memory that one launch after the other uses. It grows in few steps, because freeing it waits for
// all of the script's kernels.
class Workspace {
 public:
  explicit Workspace(std::shared_ptr<Memory> memory) : memory_(std::move(memory)) {}

  // Returns at least `needed` bytes, and `wanted` bytes if the script's reserve allows that. They
  // are pinned memory of the host for as long as the device has no room.
  Result<std::span<std::byte>> reserve(std::size_t needed, std::size_t wanted);

 private:
  Status grow_on_device(std::size_t needed, std::size_t wanted);

  std::shared_ptr<Memory> memory_;
  MutablePayload on_device_;
  MutablePayload on_host_;
};

}  // namespace paceline::cuda
