#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <stop_token>
#include <string>
#include <utility>

#include "paceline/base/bytes.h"
#include "paceline/os/fd.h"

namespace paceline::net {

// The pool reuses buffers, because the kernel must clear and map each page of fresh memory. It
// rounds a size up by at most a quarter. Large buffers lie in shared memory. The pool is
// thread-safe, and a buffer may outlive it.
//
// A new plan changes the size of all buckets at once. So a large buffer of a new size replaces
// cached buffers of the sizes that were in use before.
class Pool final : public BufferPool {
 public:
  // The pool caches max_cached_bytes, or 32 large buffers if that is more. It returns further
  // memory to the system.
  explicit Pool(std::size_t max_cached_bytes = std::size_t{1} << 30U);
  ~Pool() override;

  // Throws std::bad_alloc if the machine has too little memory.
  MutablePayload take(std::size_t size) override;
  std::unique_ptr<Draft> draft(std::size_t size) override;
  std::unique_ptr<Draft> file_draft(std::size_t size) override;
  // Large drafts prefer this folder (spill.h). Call it before other threads use the pool.
  void spill_to(std::string folder) { folder_ = std::move(folder); }
  // Writes to each page of a new buffer, which takes long, and keeps that buffer for good. take()
  // returns it if nothing of that size is cached. Call it once. It may throw like take().
  void reserve(std::size_t size, const std::stop_token& stop = {});
  // Returns the cached memory that nobody has taken since the last call to the system.
  void trim();

  // Returns a handle to the buffer (shared_memory.h). The pool does not reuse the memory while the
  // handle or a mapping of it exists. The handle is closed if the buffer is not in shared memory.
  static os::Fd share(const Buffer& buffer);

  struct Statistics {
    std::uint64_t taken = 0;     // Calls of take().
    std::uint64_t reused = 0;    // Calls that got cached memory.
    std::size_t used_bytes = 0;  // Held by callers now.
    std::size_t cached_bytes = 0;
  };
  Statistics statistics() const;

 private:
  struct Core;
  class Block;
  std::shared_ptr<Core> core_;
  std::string folder_;
};

}  // namespace paceline::net
