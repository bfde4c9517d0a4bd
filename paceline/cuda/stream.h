#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "paceline/cuda/context.h"
#include "paceline/os/pinning.h"

namespace paceline::cuda {

// Queues copies and launches beside the script's own streams. Call its methods within the context.
class Stream {
 public:
  static Result<Stream> make(std::shared_ptr<const Context> context);

  Handle handle() const { return stream_; }
  Status upload(std::span<const std::byte> from, std::byte* to);
  Status download(const std::byte* from, std::span<std::byte> to);
  // Sleeps until all queued work has ended.
  Status finish();

 private:
  struct Download {
    const std::byte* from;
    std::span<std::byte> to;
  };

  explicit Stream(std::shared_ptr<const Context> context) : context_(std::move(context)) {}
  os::MemoryRun first_run(std::span<const std::byte> host) const;
  Status wait() const;

  std::shared_ptr<const Context> context_;
  Handle stream_ = nullptr;
  Handle event_ = nullptr;
  // The driver spins until a copy to pageable memory has ended. So those begin after the wait.
  std::vector<Download> pageable_;
};

}  // namespace paceline::cuda
