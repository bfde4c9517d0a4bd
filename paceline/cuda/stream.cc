#include "paceline/cuda/stream.h"

#include <algorithm>

#include "paceline/cuda/memory.h"

namespace paceline::cuda {

Result<Stream> Stream::make(std::shared_ptr<const Context> context) {
  constexpr int kHighestPriority = -100;  // Our short kernels then pass those of a backward pass.
  Stream stream(std::move(context));
  const Driver& driver = stream.context_->driver();
  Status made = driver.create_stream(&stream.stream_, kNonBlockingStream, kHighestPriority);
  for (Bounce& bounce : stream.bounces_) {
    made = made.and_then([&] {
      return allocate_pinned(stream.context_, kBounceBytes).and_then([&](MutablePayload memory) {
        bounce.memory = std::move(memory);
        return driver.create_event(&bounce.event, kBlockingEvent | kUntimedEvent);
      });
    });
  }
  return made.map([&] { return std::move(stream); });
}

// Some GPUs refuse a read-only mapping, and some systems refuse all.
os::MemoryRun Stream::first_run(std::span<const std::byte> host) const {
  const auto pin = [this](std::span<std::byte> mapping,
                          bool is_read_only) -> std::function<void()> {
    if (!context_->driver().pin(mapping.data(), mapping.size(), is_read_only ? kPinReadOnly : 0))
      return nullptr;
    return [context = context_, address = mapping.data()] {
      static_cast<void>(context->within([&] { return context->driver().unpin(address); }));
    };
  };
  return os::pin_first_run(host, pin);
}

Status Stream::upload(std::span<const std::byte> from, std::byte* to) {
  while (!from.empty()) {
    const auto [size, is_pinned] = first_run(from);
    std::span<const std::byte> source = from.first(size);
    if (!is_pinned) {
      const auto bounce = take_bounce(size);
      if (!bounce) return fail(bounce.error());
      std::ranges::copy(from.first(bounce->size()), bounce->data());
      source = *bounce;
    }
    if (Status ok = context_->driver().copy(to, source.data(), source.size(), stream_); !ok)
      return ok;
    from = from.subspan(source.size());
    to += source.size();
  }
  return {};
}

Status Stream::download(const std::byte* from, std::span<std::byte> to) {
  while (!to.empty()) {
    const auto [size, is_pinned] = first_run(to);
    std::span<std::byte> target = to.first(size);
    if (!is_pinned) {
      const auto bounce = take_bounce(size);
      if (!bounce) return fail(bounce.error());
      bounces_.front().deliveries.push_back({*bounce, to.data()});
      target = *bounce;
    }
    if (Status ok = context_->driver().copy(target.data(), from, target.size(), stream_); !ok)
      return ok;
    to = to.subspan(target.size());
    from += target.size();
  }
  return {};
}

Status Stream::finish() {
  return switch_bounce().and_then([&] { return drain(bounces_.back()); });
}

Result<std::span<std::byte>> Stream::take_bounce(std::size_t size) {
  constexpr std::size_t kAlignment = 256;
  if (bounces_.front().used == kBounceBytes) {
    if (const Status switched = switch_bounce(); !switched) return fail(switched.error());
  }
  Bounce& bounce = bounces_.front();
  const std::span<std::byte> taken =
      bounce.memory->bytes().subspan(bounce.used, std::min(size, kBounceBytes - bounce.used));
  bounce.used += (taken.size() + kAlignment - 1) / kAlignment * kAlignment;
  return taken;
}

Status Stream::switch_bounce() {
  std::swap(bounces_.front(), bounces_.back());
  return context_->driver().record_event(bounces_.back().event, stream_).and_then([&] {
    return bounces_.front().used > 0 ? drain(bounces_.front()) : Status{};
  });
}

Status Stream::drain(Bounce& bounce) const {
  const std::vector<Delivery> deliveries = std::exchange(bounce.deliveries, {});
  bounce.used = 0;
  return context_->driver().await_event(bounce.event).map([&] {
    for (const auto& [from, to] : deliveries) std::ranges::copy(from, to);
  });
}

}  // namespace paceline::cuda
