#include "paceline/lockstep/exchange/delta.h"

#include <algorithm>
#include <utility>

#include "paceline/base/finite.h"

namespace paceline::lockstep {
namespace {

std::size_t stream_bytes(const BucketFormat& format, std::uint32_t groups) {
  if (groups == 0) return format.floats * sizeof(float);
  return format.lossless * sizeof(float) + block_bytes(format, groups);
}

}  // namespace

DeltaReader::DeltaReader(const Delta& delta, const Layout& layout) : delta_(delta) {
  std::vector<std::byte> header(layout.header() * sizeof(float));
  read(header);
}

void DeltaReader::read(std::span<std::byte> bytes) {
  while (!bytes.empty() && (at_ < open_.size() || next_ < delta_.buckets.size())) {
    if (at_ == open_.size()) open_next();
    const std::size_t count = std::min(bytes.size(), open_.size() - at_);
    std::copy_n(open_.data() + std::exchange(at_, at_ + count), count, bytes.data());
    bytes = bytes.subspan(count);
  }
  std::ranges::fill(bytes, std::byte{});
}

void DeltaReader::open_next() {
  const auto& [format, body] = delta_.buckets[next_++];
  std::span<const std::byte> bytes = body ? body->bytes() : std::span<const std::byte>();
  std::vector<float> lossless(delta_.groups > 0 ? format.lossless : 0);
  if (delta_.groups > 0) {
    const std::size_t blocks = std::min(bytes.size(), block_bytes(format, delta_.groups));
    compression::add_decompressed(bytes.subspan(blocks), 1, lossless);
    bytes = bytes.first(blocks);
  }
  const auto first = std::as_bytes(std::span(lossless));
  open_.assign(first.begin(), first.end());
  open_.insert(open_.end(), bytes.begin(), bytes.end());
  open_.resize(stream_bytes(format, delta_.groups));
  at_ = 0;
}

DeltaWriter::DeltaWriter(Layout layout, Encoding encoding, BufferPool& pool)
    : layout_(std::move(layout)), compression_(encoding.compression), pool_(pool) {
  if (compression_ == Compression::Sparse) delta_.groups = layout_.shape(encoding.bits).groups;
  write(std::vector<std::byte>(layout_.header() * sizeof(float)));
}

void DeltaWriter::write(std::span<const std::byte> bytes) {
  while (!is_complete()) {
    const auto format = layout_.format(static_cast<std::uint32_t>(payloads_.size()), compression_);
    const std::size_t size = stream_bytes(format, delta_.groups);
    if (!open_) open_ = pool_.take(std::max<std::size_t>(size, 1));
    const std::size_t count = std::min(bytes.size(), size - at_);
    std::copy_n(bytes.data(), count, open_->bytes().data() + std::exchange(at_, at_ + count));
    bytes = bytes.subspan(count);
    if (at_ < size) return;
    close_bucket(format);
  }
}

void DeltaWriter::close_bucket(const BucketFormat& format) {
  const Payload stream = std::exchange(open_, nullptr);
  const auto lossless = floats(stream).first(format.lossless);
  const auto blocks = stream->bytes().first(std::exchange(at_, 0)).subspan(lossless.size_bytes());
  const Payload& payload = payloads_.emplace_back(
      delta_.groups == 0 ? stream : pack_blocks(delta_.groups, blocks, lossless, pool_));
  delta_.buckets.emplace_back(format, summands_of(format, payload).front().body);
  const auto [squares, largest] = magnitude_of(format, payload);
  magnitude_.squares += squares;
  magnitude_.largest = is_finite(lossless) ? std::max(magnitude_.largest, largest) : HUGE_VALF;
}

}  // namespace paceline::lockstep
