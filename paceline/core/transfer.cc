#include "paceline/core/transfer.h"

#include <algorithm>
#include <utility>

namespace paceline::core {
namespace {

constexpr std::uint64_t kMinWindowBytes = 4096;

}  // namespace

Sender::Sender(NodeId to, std::uint64_t number, std::vector<Payload> parts,
               std::uint64_t window_bytes, Outbox& out)
    : to_(to),
      number_(number),
      parts_(std::move(parts)),
      window_(std::clamp(window_bytes, kMinWindowBytes, kWindowBytes)) {
  for (const Payload& part : parts_) size_ += size_of(part);
  fill_window(out);
}

void Sender::take(const protocol::ChunksTaken& taken, Outbox& out) {
  if (taken.number != number_) return;
  if (taken.bytes > size_) sent_ = size_;
  taken_ = std::clamp(taken.bytes, taken_, sent_);
  fill_window(out);
}

void Sender::fill_window(Outbox& out) {
  const std::uint64_t third = window_ / 3 / sizeof(float) * sizeof(float);  // It splits no float.
  std::uint64_t begin = 0;
  for (const Payload& part : parts_) {
    const std::uint64_t end = begin + size_of(part);
    while (sent_ < end) {
      const std::uint64_t size = std::min({kChunkBytes, third, end - sent_});
      if (sent_ + size - taken_ > window_) return;
      out.send(to_, protocol::Chunk{number_, sent_}, slice(part, sent_ - begin, size));
      sent_ += size;
    }
    begin = end;
  }
}

Receiver::Receiver(NodeId from, std::uint64_t number, std::uint64_t size, BufferPool& pool)
    : from_(from), number_(number), size_(size), draft_(size > 0 ? pool.draft(size) : nullptr) {}

bool Receiver::take(const protocol::Chunk& chunk, const Payload& payload, Outbox& out) {
  if (chunk.number != number_) return true;
  const std::uint64_t size = size_of(payload);
  if (chunk.offset != taken_ || size == 0 || size > std::min(kChunkBytes, size_ - taken_)) {
    return false;
  }
  draft_->append(payload->bytes());
  taken_ += size;
  out.send(from_, protocol::ChunksTaken{number_, taken_});
  if (is_done()) payload_ = std::exchange(draft_, nullptr)->finish();
  return true;
}

}  // namespace paceline::core
