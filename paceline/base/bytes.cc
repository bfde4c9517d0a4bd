#include "paceline/base/bytes.h"

#include <new>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/copy.h"

namespace paceline {
namespace {

constexpr std::align_val_t kAlignment{64};

class HeapBuffer final : public Buffer {
 public:
  explicit HeapBuffer(std::size_t size)
      : Buffer({static_cast<std::byte*>(::operator new(size == 0 ? 1 : size, kAlignment)), size}) {}
  ~HeapBuffer() override { ::operator delete(bytes().data(), kAlignment); }
};

class Slice final : public Buffer {
 public:
  // A slice is only handed out as a Payload, so nobody writes to it.
  Slice(Payload whole, std::span<const std::byte> part)
      : Buffer({const_cast<std::byte*>(part.data()), part.size()}), whole_(std::move(whole)) {}
  ~Slice() override { whole_->evict(bytes()); }
  void evict(std::span<const std::byte> part) const override { whole_->evict(part); }

 private:
  Payload whole_;
};

class MemoryDraft final : public Draft {
 public:
  explicit MemoryDraft(MutablePayload buffer) : buffer_(std::move(buffer)) {}
  void append(std::span<const std::byte> bytes) override {
    PACELINE_CHECK(bytes.size() <= size_of(buffer_) - size_, "the bytes fit the draft");
    copy_to(bytes, buffer_->bytes().subspan(size_).begin());
    size_ += bytes.size();
  }
  Payload finish() override { return std::move(buffer_); }

 private:
  MutablePayload buffer_;
  std::size_t size_ = 0;
};

}  // namespace

std::unique_ptr<Draft> BufferPool::draft(std::size_t size) {
  return std::make_unique<MemoryDraft>(take(size));
}

std::unique_ptr<Draft> make_memory_draft(std::size_t size) { return HeapPool().draft(size); }

Payload copy_of(std::span<const std::byte> bytes, BufferPool& pool) {
  const std::unique_ptr<Draft> draft = pool.draft(bytes.size());
  draft->append(bytes);
  return draft->finish();
}

Payload slice(Payload whole, std::size_t offset, std::size_t size) {
  if (size == 0) return nullptr;
  PACELINE_CHECK(offset <= size_of(whole) && size <= size_of(whole) - offset,
                 "the slice lies in the payload");
  const std::span<const std::byte> part = whole->bytes().subspan(offset, size);
  return std::make_shared<const Slice>(std::move(whole), part);
}

void read_floats(const Payload& payload, std::size_t first, std::span<float> to) {
  auto next = std::as_writable_bytes(to).begin();
  read_in_slices(slice(payload, first * sizeof(float), to.size_bytes()),
                 [&](std::span<const std::byte> bytes) { next = copy_to(bytes, next); });
}

MutablePayload HeapPool::take(std::size_t size) { return std::make_shared<HeapBuffer>(size); }

std::span<const float> floats(const Payload& payload) {
  if (!payload) return {};
  const auto bytes = payload->bytes();
  return {reinterpret_cast<const float*>(bytes.data()), bytes.size() / sizeof(float)};
}
std::span<float> floats(const MutablePayload& payload) {
  if (!payload) return {};
  const auto bytes = payload->bytes();
  return {reinterpret_cast<float*>(bytes.data()), bytes.size() / sizeof(float)};
}

}  // namespace paceline
