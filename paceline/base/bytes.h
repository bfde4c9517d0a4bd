#pragma once

#include <algorithm>
#include <cstddef>
#include <functional>
#include <memory>
#include <span>

namespace paceline {

// A buffer carries a tensor. The buffer comes from a pool or from shared memory. A worker writes
// its gradient in place and a server reads it in place. The last handle releases the buffer.
class Buffer {
 public:
  explicit Buffer(std::span<std::byte> bytes) : bytes_(bytes) {}
  virtual ~Buffer() = default;
  Buffer(const Buffer&) = delete;
  Buffer& operator=(const Buffer&) = delete;

  std::span<std::byte> bytes() { return bytes_; }
  std::span<const std::byte> bytes() const { return bytes_; }
  // A buffer that maps a file takes these bytes out of memory, until somebody reads them again.
  virtual void evict(std::span<const std::byte>) const {}

 private:
  std::span<std::byte> bytes_;
};

// A payload never changes after it is sent, so any thread may read it.
using Payload = std::shared_ptr<const Buffer>;
using MutablePayload = std::shared_ptr<Buffer>;

// A draft collects a payload that may be too large to keep in memory.
class Draft {
 public:
  virtual ~Draft() = default;
  virtual void append(std::span<const std::byte> bytes) = 0;
  virtual Payload finish() = 0;  // Call it once, when the draft has its size.
};

using MakeDraft = std::function<std::unique_ptr<Draft>(std::size_t size)>;
std::unique_ptr<Draft> make_memory_draft(std::size_t size);

// A pool provides buffers. It is thread-safe.
class BufferPool {
 public:
  virtual ~BufferPool() = default;
  // Returns `size` uninitialized bytes, aligned to 64 bytes. It never returns null.
  virtual MutablePayload take(std::size_t size) = 0;
  // The result of a large draft may map a file. Read it in slices, so that it stays out of memory.
  virtual std::unique_ptr<Draft> draft(std::size_t size);
  // Like draft(), but prefers a file even if memory is plentiful. It suits bytes that are read
  // once.
  virtual std::unique_ptr<Draft> file_draft(std::size_t size) { return draft(size); }
};

// A pool that never reuses memory. The simulator and the tests use it.
class HeapPool final : public BufferPool {
 public:
  MutablePayload take(std::size_t size) override;
};

inline std::size_t size_of(const Payload& payload) { return payload ? payload->bytes().size() : 0; }

Payload copy_of(std::span<const std::byte> bytes, BufferPool& pool);  // Uses a draft.

// Returns a part of a payload without a copy, or null if `size` is 0. The last handle of the slice
// evicts its bytes.
Payload slice(Payload whole, std::size_t offset, std::size_t size);

// Calls `read` with all bytes of the payload, one slice after the other.
template <typename Read>
void read_in_slices(const Payload& payload, const Read& read) {
  constexpr std::size_t kSlice = std::size_t{1} << 20U;
  for (std::size_t at = 0; at < size_of(payload); at += kSlice) {
    read(slice(payload, at, std::min(kSlice, size_of(payload) - at))->bytes());
  }
}

// Fills `to` with the payload's floats from `first` on, and reads them in slices.
void read_floats(const Payload& payload, std::size_t first, std::span<float> to);

// These functions view a buffer as floats, and ignore up to three bytes at its end. A null payload
// has no floats.
std::span<const float> floats(const Payload& payload);
std::span<float> floats(const MutablePayload& payload);

}  // namespace paceline
