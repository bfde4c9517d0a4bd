#include "paceline/cuda/workspace.h"

#include <algorithm>

#include "paceline/processing/processor.h"

namespace paceline::cuda {
namespace {

// A launch would be far too slow in the host's memory. So the bytes that a usual one needs, with
// its tables, may come from the script's reserve.
constexpr std::size_t kMaxFromReserve = 5 * processing::kMaxStagedFloats;

std::size_t with_headroom(std::size_t size) {
  constexpr std::size_t kMinSize = std::size_t{2} << 20U;
  return std::max(size + size / 8, kMinSize);
}

}  // namespace

Result<std::span<std::byte>> Workspace::reserve(std::size_t needed, std::size_t wanted) {
  if (needed == 0) return std::span<std::byte>();
  if (size_of(on_device_) < wanted) {
    if (const Status grown = grow_on_device(needed, wanted); !grown) return fail(grown.error());
    if (size_of(on_device_) >= size_of(on_host_)) on_host_ = nullptr;
  }
  if (size_of(on_device_) >= needed) return on_device_->bytes();
  if (size_of(on_host_) >= needed) return on_host_->bytes();
  on_host_ = nullptr;
  return allocate_pinned(memory_->context(), with_headroom(needed)).map([&](MutablePayload larger) {
    on_host_ = std::move(larger);
    return on_host_->bytes();
  });
}

Status Workspace::grow_on_device(std::size_t needed, std::size_t wanted) {
  const auto memory = memory_->context()->memory();
  if (!memory) return fail(memory.error());
  const std::size_t held = size_of(on_device_);
  const std::size_t room = memory->free + held;
  std::size_t size = std::min(with_headroom(wanted), room - std::min(room, memory_->reserve()));
  if (held < needed && needed <= kMaxFromReserve) size = std::max(size, with_headroom(needed));
  const std::size_t useful = held < needed ? needed : with_headroom(held);
  if (size < useful || size > room) return {};
  on_device_ = nullptr;
  return allocate_on_device(memory_->context(), size).map([&](MutablePayload larger) {
    on_device_ = std::move(larger);
  });
}

}  // namespace paceline::cuda
