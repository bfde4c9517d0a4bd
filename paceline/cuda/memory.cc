#include "paceline/cuda/memory.h"

#include <algorithm>
#include <optional>
#include <utility>

namespace paceline::cuda {
namespace {

constexpr std::size_t kMaxCachedBuffers = 16;

// The two functions that make and free one kind of memory.
struct Allocator {
  Function<void**, std::size_t> Driver::*allocate;
  Function<void*> Driver::*free;
};
constexpr Allocator kOnDevice{&Driver::allocate, &Driver::free};
constexpr Allocator kPinned{&Driver::allocate_pinned, &Driver::free_pinned};

Result<MutablePayload> allocate(const std::shared_ptr<const Context>& context, Allocator kind,
                                std::size_t size) {
  void* address = nullptr;
  const Status allocated =
      context->within([&] { return (context->driver().*kind.allocate)(&address, size); });
  if (!allocated) return fail(allocated.error());
  // A broken GPU also fails the next launch, which reports it.
  const auto free = [context, kind, address](const Buffer* buffer) {
    static_cast<void>(context->within([&] { return (context->driver().*kind.free)(address); }));
    delete buffer;
  };
  return MutablePayload(new Buffer({static_cast<std::byte*>(address), size}), free);
}

}  // namespace

Result<MutablePayload> allocate_on_device(const std::shared_ptr<const Context>& context,
                                          std::size_t size) {
  auto buffer = allocate(context, kOnDevice, size);
  const bool lacks_memory = !buffer && buffer.error().code == Code::Refused;
  return lacks_memory ? nullptr : buffer;
}

Result<MutablePayload> allocate_pinned(const std::shared_ptr<const Context>& context,
                                       std::size_t size) {
  return allocate(context, kPinned, size);
}

void Memory::allow(std::size_t reserve) {
  const MutexLock lock(mutex_);
  reserve_ = reserve;
  may_grow_ = true;
}

Result<MutablePayload> Memory::take(std::size_t size) {
  MutablePayload buffer;
  std::optional<std::size_t> reserve;
  {
    const MutexLock lock(mutex_);
    if (may_grow_) reserve = reserve_;
    const auto found = std::ranges::find(cached_, size, size_of);
    if (found != cached_.end()) {
      buffer = std::move(*found);
      cached_.erase(found);
    }
  }
  if (!buffer && reserve && size > 0) {
    auto made = make(size, *reserve);
    if (!made) return made;
    buffer = std::move(*made);
    const MutexLock lock(mutex_);
    if (!buffer) may_grow_ = false;
  }
  if (!buffer) return nullptr;
  return MutablePayload(buffer.get(), [self = shared_from_this(), buffer](Buffer*) mutable {
    self->give_back(std::move(buffer));
  });
}

Result<MutablePayload> Memory::make(std::size_t size, std::size_t reserve) const {
  const auto memory = context_->memory();
  if (!memory) return fail(memory.error());
  if (memory->free < size + reserve) return nullptr;
  return allocate_on_device(context_, size);
}

std::size_t Memory::reserve() {
  const MutexLock lock(mutex_);
  return reserve_;
}

void Memory::give_back(MutablePayload buffer) {
  MutablePayload oldest;  // It is freed after the lock.
  const MutexLock lock(mutex_);
  cached_.push_back(std::move(buffer));
  if (cached_.size() <= kMaxCachedBuffers) return;
  oldest = std::move(cached_.front());
  cached_.pop_front();
}

}  // namespace paceline::cuda
