#include "paceline/core/lockstep/exchange/packing.h"

#include <algorithm>
#include <utility>

#include "paceline/base/finite.h"

namespace paceline::core::lockstep {
namespace {

// An aggregator never learns the model's size, so these bound what a peer can make it keep.
constexpr std::size_t kMaxErrorFloats = std::size_t{1} << 31U;
constexpr std::size_t kMaxErrors = std::size_t{1} << 16U;

Payload payload_with(std::span<const std::byte> bytes, BufferPool& pool) {
  const MutablePayload payload = pool.take(bytes.size());
  std::ranges::copy(bytes, payload->bytes().begin());
  return payload;
}

}  // namespace

Payload pack(const PieceFormat& format, std::span<const float> values, BufferPool& pool,
             float step) {
  if (format.compression == Compression::Float32) return payload_with(std::as_bytes(values), pool);
  std::vector<std::byte> bytes;
  compression::compress(Compression::BFloat16, 0, values.first(format.lossless), bytes);
  compression::compress(format.compression, step, values.subspan(format.lossless), bytes);
  return payload_with(bytes, pool);
}

bool fits(const PieceFormat& format, const Payload& payload) {
  if (format.compression == Compression::Float32)
    return payload && size_of(payload) == format.floats * sizeof(float);
  return payload && size_of(payload) <= compression::max_size(format.floats);
}

void unpack(const PieceFormat& format, const Payload& payload, std::span<float> values) {
  if (format.compression == Compression::Float32) {
    std::ranges::copy(floats(payload), values.begin());
    return;
  }
  std::ranges::fill(values, 0.0F);
  add_unpacked(format, payload, 1, values);
}

void add_unpacked(const PieceFormat& format, const Payload& payload, float factor,
                  std::span<float> sums) {
  const std::size_t lossless = format.compression == Compression::Float32 ? 0 : format.lossless;
  const auto rest = compression::add_decompressed(Compression::BFloat16, payload->bytes(), factor,
                                                  sums.first(lossless));
  compression::add_decompressed(format.compression, rest, factor, sums.subspan(lossless));
}

float largest_in(const PieceFormat& format, const Payload& payload) {
  if (format.compression == Compression::Float32)
    return compression::max_norm(floats(payload).subspan(format.lossless));
  std::vector<float> values(format.floats);
  add_unpacked(format, payload, 1, values);
  return compression::max_norm(std::span(values).subspan(format.lossless));
}

std::uint64_t ErrorFeedback::id_of(const protocol::ExchangeId& exchange, std::uint32_t attempt) {
  return (exchange.round << 16U) + (exchange.index << 8U) + attempt;
}

void ErrorFeedback::begin(std::uint64_t id, std::uint64_t committed) {
  if (id == id_) return;
  last_ = std::exchange(next_, {});
  if (std::exchange(id_, id) != committed) last_.clear();
  floats_ = 0;
}

Payload ErrorFeedback::pack(const PieceFormat& format, std::span<float> values, double weight,
                            BufferPool& pool, std::size_t bytes, float max_step) {
  const std::span<float> lossy = values.subspan(format.lossless);
  if (const auto last = last_.extract(format)) {
    compression::add_decompressed(Compression::BFloat16, last.mapped().bytes,
                                  static_cast<float>(last.mapped().weight / weight), lossy);
  }
  float step = 0;
  if (format.compression == Compression::Sparse && !lossy.empty()) {
    std::vector<std::byte> lossless;
    compression::compress(Compression::BFloat16, 0, values.first(format.lossless), lossless);
    const std::size_t room = bytes - std::min(bytes / 2, lossless.size());
    step = compression::step_for(lossy,
                                 8 * static_cast<double>(room) / static_cast<double>(lossy.size()));
  }
  Payload payload = lockstep::pack(format, values, pool, std::min(step, max_step));
  add_unpacked(format, payload, -1, values);
  compression::round_to_bfloat16(lossy);
  if (is_finite(lossy) && (floats_ += lossy.size()) <= kMaxErrorFloats &&
      next_.size() < kMaxErrors) {
    Error& error = next_[format] = {{}, weight};
    compression::compress(Compression::BFloat16, 0, lossy, error.bytes);
  }
  return payload;
}

}  // namespace paceline::core::lockstep
