#include "paceline/core/lockstep/worker/merger.h"

#include <algorithm>
#include <charconv>
#include <cmath>

#include "paceline/base/check.h"
#include "paceline/base/finite.h"
#include "paceline/base/hash.h"

namespace paceline::core::lockstep {

void Merger::adopt(std::span<const float> vector, std::optional<std::uint64_t> id) {
  drop_unsent();
  base_.assign(vector.begin(), vector.end());
  if (!id) {
    const std::string hash = sha256_hex(std::as_bytes(vector));
    std::from_chars(hash.data(), hash.data() + 16, id.emplace(), 16);
  }
  id_ = *id;
}

bool Merger::take(const protocol::Merged& merged, const Payload& mean) {
  if (merged.from != id_) return true;
  const PieceFormat& format = merged.format;
  if (format.begin + format.floats > base_.size() || !fits(format, mean)) return false;
  add_unpacked(format, mean, 1, std::span(base_).subspan(format.begin, format.floats));
  id_ = merged.to;
  return true;
}

// The script waits for this. So each block is read from memory once, and then from the cache.
std::optional<Merger::Change> Merger::to_change(std::span<float> vector,
                                                const Layout& layout) const {
  PACELINE_CHECK(base_.size() == vector.size(), "a merge has a base");
  constexpr std::size_t kCachedFloats = 4096;
  double change = 0;
  double base = 0;
  float largest = 0;
  for (std::size_t at = 0; at < vector.size(); at += kCachedFloats) {
    const std::span<float> block = vector.subspan(at, std::min(kCachedFloats, vector.size() - at));
    compression::subtract(std::span(base_).subspan(at), block);
    if (!is_finite(block)) return std::nullopt;
    change += layout.squares(vector, at, at + block.size());
    base += layout.squares(base_, at, at + block.size());
    const std::size_t buffers = std::clamp(layout.lossless(), at, at + block.size()) - at;
    largest = std::max(largest, compression::max_norm(block.subspan(buffers)));
  }
  return Change{std::sqrt(change) / (1 + std::sqrt(base)), largest};
}

void Merger::add_correction(std::span<const MergePiece> pieces, std::span<float> vector) {
  for (const auto& [format, sent, mean] : pieces) {
    add_unpacked(format, sent, -1, vector.subspan(format.begin, format.floats));
    add_unpacked(format, mean, 1, vector.subspan(format.begin, format.floats));
  }
  if (has_unsent()) compression::add_decompressed(Compression::Int8, unsent_, 1, vector);
  drop_unsent();
}

void Merger::to_base(std::span<float> vector) {
  compression::subtract(base_, vector);
  if (is_finite(vector)) compression::compress(Compression::Int8, 0, vector, unsent_);
  std::ranges::copy(base_, vector.begin());
}

}  // namespace paceline::core::lockstep
