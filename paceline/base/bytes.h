#pragma once

#include <cstddef>
#include <memory>
#include <span>

namespace paceline {

// A tensor travels in a buffer. The buffer comes from a pool or from shared memory. A worker writes
// its gradient in place and a server reads it in place. The last handle releases the buffer.
class Buffer {
 public:
  explicit Buffer(std::span<std::byte> bytes) : bytes_(bytes) {}
  virtual ~Buffer() = default;
  Buffer(const Buffer&) = delete;
  Buffer& operator=(const Buffer&) = delete;

  std::span<std::byte> bytes() { return bytes_; }
  std::span<const std::byte> bytes() const { return bytes_; }

 private:
  std::span<std::byte> bytes_;
};

// A payload never changes after it is sent, so any thread may read it.
using Payload = std::shared_ptr<const Buffer>;
using MutablePayload = std::shared_ptr<Buffer>;

// A pool provides buffers. It is thread-safe.
class BufferPool {
 public:
  virtual ~BufferPool() = default;
  // Returns `size` uninitialized bytes, aligned to 64 bytes. It never returns null.
  virtual MutablePayload take(std::size_t size) = 0;
};

// This pool never reuses memory. The simulator and the tests use it.
class HeapPool final : public BufferPool {
 public:
  MutablePayload take(std::size_t size) override;
};

inline std::size_t size_of(const Payload& payload) { return payload ? payload->bytes().size() : 0; }

// These functions view a buffer as floats, and ignore up to three bytes at its end. A null payload
// has no floats.
std::span<const float> floats(const Payload& payload);
std::span<float> floats(const MutablePayload& payload);

}  // namespace paceline
