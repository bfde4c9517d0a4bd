#include "paceline/compression/compressor.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdint>
#include <cstring>

#include "paceline/base/text.h"
#include "paceline/base/vector_clones.h"
#include "paceline/kernels/norms.h"

namespace paceline::compression {
namespace {

constexpr std::string_view kNames[] = {"float32", "bf16", "sparse", "int8", "int4", "lowrank"};

using Bytes = std::span<const std::byte>;

// Missing bytes leave their targets as they are.
template <typename T>
void consume(Bytes& bytes, T* to, std::size_t count) {
  const std::size_t size = std::min(bytes.size(), count * sizeof(T));
  if (size > 0) std::memcpy(to, bytes.data(), size);
  bytes = bytes.subspan(size);
}

}  // namespace

// The first byte of a block is 0 if it has only zeros.
void compress(std::span<const float> values, std::vector<std::byte>& bytes) {
  for (std::size_t at = 0; at < values.size(); at += kBlock) {
    const std::span<const float> block = values.subspan(at, std::min(kBlock, values.size() - at));
    std::uint32_t used = 0;
    for (const float value : block) used |= kernels::bits_of(value);
    bytes.push_back(used == 0 ? std::byte{0} : std::byte{1});
    const Bytes raw = std::as_bytes(block);
    if (used != 0) bytes.insert(bytes.end(), raw.begin(), raw.end());
  }
}

Bytes add_decompressed(Bytes bytes, float factor, std::span<float> sums) {
  for (std::size_t at = 0; at < sums.size(); at += kBlock) {
    std::byte is_used{0};
    consume(bytes, &is_used, 1);
    if (is_used == std::byte{0}) continue;
    const std::size_t count = std::min(kBlock, sums.size() - at);
    std::array<float, kBlock> values{};
    consume(bytes, values.data(), count);
    for (std::size_t i = 0; i < count; ++i) sums[at + i] += factor * values[i];
  }
  return bytes;
}

void subtract(std::span<const float> base, std::span<float> values) {
  for (std::size_t i = 0; i < values.size(); ++i) values[i] = kernels::minus(values[i], base[i]);
}

PACELINE_VECTOR_CLONES
float max_norm(std::span<const float> values) {
  const float largest = kernels::largest_magnitude(values.data(), values.size());
  return std::isnan(largest) ? HUGE_VALF : largest;
}

std::string_view to_string(Compression compression) {
  // The value may come from a peer's statistics.
  const auto index = static_cast<std::size_t>(compression);
  return index < std::size(kNames) ? kNames[index] : "unknown";
}

std::string to_string(CompressionSpec spec) {
  const std::string name(to_string(spec.type));
  return spec.type == Compression::LowRank ? cat(name, ":", spec.rank) : name;
}

Result<CompressionSpec> parse_compression(std::string_view text) {
  using enum Compression;
  for (const Compression type : {Float32, BFloat16, Int8, Int4}) {
    if (text == to_string(type)) return CompressionSpec{type};
  }
  if (text == to_string(LowRank)) return CompressionSpec{LowRank, CompressionSpec::kDefaultRank};
  constexpr std::string_view kPrefix = "lowrank:";
  if (!text.starts_with(kPrefix)) {
    return invalid(cat("the compression '", text, "' is unknown"),
                   "use float32, bf16, int8, int4 or lowrank:R");
  }
  const auto rank = parse_uint(text.substr(kPrefix.size()));
  if (rank && *rank <= CompressionSpec::kMaxRank)
    return CompressionSpec{LowRank, static_cast<std::uint32_t>(*rank)};
  return invalid(cat("the compression '", text, "' has an invalid rank"),
                 cat("give an integer from 0 to ", CompressionSpec::kMaxRank, ", as in lowrank:4"));
}

}  // namespace paceline::compression
