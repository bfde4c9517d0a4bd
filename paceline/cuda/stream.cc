#include "paceline/cuda/stream.h"

#include <utility>

namespace paceline::cuda {

Result<Stream> Stream::make(std::shared_ptr<const Context> context) {
  constexpr int kHighestPriority = -100;  // Our short kernels then pass those of a backward pass.
  Stream stream(std::move(context));
  const Driver& driver = stream.context_->driver();
  return driver.create_stream(&stream.stream_, kNonBlockingStream, kHighestPriority)
      .and_then([&] { return driver.create_event(&stream.event_, kBlockingEvent | kUntimedEvent); })
      .map([&] { return stream; });
}

// If the driver refuses to pin a mapping, it copies through a buffer of its own.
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
  for (std::size_t done = 0; done < from.size();) {
    const std::size_t size = first_run(from.subspan(done)).size;
    if (Status ok = context_->driver().copy(to + done, &from[done], size, stream_); !ok) return ok;
    done += size;
  }
  return {};
}

Status Stream::download(const std::byte* from, std::span<std::byte> to) {
  for (std::size_t done = 0; done < to.size();) {
    const auto [size, is_pinned] = first_run(to.subspan(done));
    if (!is_pinned) {
      pageable_.push_back({from + done, to.subspan(done, size)});
    } else if (Status ok = context_->driver().copy(&to[done], from + done, size, stream_); !ok) {
      return ok;
    }
    done += size;
  }
  return {};
}

Status Stream::finish() {
  const std::vector<Download> rest = std::exchange(pageable_, {});
  if (Status ok = wait(); !ok || rest.empty()) return ok;
  for (const auto& [from, to] : rest) {
    if (Status ok = context_->driver().copy(to.data(), from, to.size(), stream_); !ok) return ok;
  }
  return wait();  // PyTorch may have pinned the memory, and such a copy returns at once.
}

Status Stream::wait() const {
  const Driver& driver = context_->driver();
  return driver.record_event(event_, stream_).and_then([&] { return driver.await_event(event_); });
}

}  // namespace paceline::cuda
