#pragma once

#include <array>
#include <cstddef>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/cuda/context.h"
#include "paceline/os/pinning.h"

namespace paceline::cuda {

inline constexpr std::size_t kBounceBytes = std::size_t{16} << 20U;

// Queues copies and launches beside the script's own streams. Call its methods within the context.
//
// Invariant: the driver copies only from and to pinned memory. With other memory it would spin, and
// block the script's calls. So such memory passes through two pinned bounce buffers. The CPU copies
// one of them while the GPU copies the other.
class Stream {
 public:
  static Result<Stream> make(std::shared_ptr<const Context> context);

  Handle handle() const { return stream_; }
  // Pins the mapping of the first bytes, if that is possible.
  os::MemoryRun first_run(std::span<const std::byte> host) const;
  Status upload(std::span<const std::byte> from, std::byte* to);
  Status download(const std::byte* from, std::span<std::byte> to);
  // Sleeps until all queued work has ended.
  Status finish();

 private:
  struct Delivery {
    std::span<const std::byte> from;
    std::byte* to;
  };
  struct Bounce {
    MutablePayload memory;
    Handle event = nullptr;  // It follows the last copy with this buffer.
    std::size_t used = 0;
    std::vector<Delivery> deliveries;
  };

  explicit Stream(std::shared_ptr<const Context> context) : context_(std::move(context)) {}
  // Returns between 1 and `size` bytes of the current bounce buffer.
  Result<std::span<std::byte>> take_bounce(std::size_t size);
  Status switch_bounce();
  Status drain(Bounce& bounce) const;

  std::shared_ptr<const Context> context_;
  Handle stream_ = nullptr;
  std::array<Bounce, 2> bounces_;  // The first is the current one.
};

}  // namespace paceline::cuda
