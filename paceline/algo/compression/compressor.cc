#include "paceline/algo/compression/compressor.h"

#include <array>
#include <cstring>

#include "paceline/algo/compression/bits.h"
#include "paceline/base/text.h"
#include "paceline/base/vector_clones.h"

namespace paceline::compression {
namespace {

constexpr std::string_view kNames[] = {"float32", "bf16", "sparse"};

using Bytes = std::span<const std::byte>;

template <typename T>
void append(std::vector<std::byte>& bytes, const T* from, std::size_t count) {
  const Bytes added = std::as_bytes(std::span(from, count));
  bytes.insert(bytes.end(), added.begin(), added.end());
}

// Missing bytes leave their targets as they are.
template <typename T>
void consume(Bytes& bytes, T* to, std::size_t count) {
  const std::size_t size = std::min(bytes.size(), count * sizeof(T));
  if (size > 0) std::memcpy(to, bytes.data(), size);
  bytes = bytes.subspan(size);
}

// Rounds to the nearest value, and ties to even. The carry must not turn a NaN into 0.
inline float nearest_bfloat16(float value) {
  const std::uint32_t bits = bits_of(value);
  const std::uint32_t rounded = (bits + 0x7fffU + ((bits >> 16U) & 1U)) & 0xffff0000U;
  return float_of((bits & 0x7fffffffU) > 0x7f800000U ? 0x7fc00000U : rounded);
}

inline std::uint32_t used_bits(std::span<const float> values) {
  std::uint32_t used = 0;
  for (const float value : values) used |= bits_of(value);
  return used;
}

// A block begins with the number of bytes for each value.
PACELINE_VECTOR_CLONES
void shorten(std::span<const float> block, std::vector<std::byte>& bytes) {
  const std::uint32_t used = used_bits(block);
  const std::uint8_t width = used == 0 ? 0 : (used & 0xffffU) == 0 ? 2 : 4;
  append(bytes, &width, 1);
  if (width == 4) append(bytes, block.data(), block.size());
  if (width != 2) return;
  std::array<std::uint16_t, kBlock> halves{};
  for (std::size_t i = 0; i < block.size(); ++i)
    halves[i] = static_cast<std::uint16_t>(bits_of(block[i]) >> 16U);
  append(bytes, halves.data(), block.size());
}

PACELINE_VECTOR_CLONES
void add_shortened(Bytes& bytes, std::uint8_t width, float factor, std::span<float> sums) {
  if (width == 4) {
    std::array<float, kBlock> values{};
    consume(bytes, values.data(), sums.size());
    for (std::size_t i = 0; i < sums.size(); ++i) sums[i] += factor * values[i];
  } else if (width == 2) {
    std::array<std::uint16_t, kBlock> halves{};
    consume(bytes, halves.data(), sums.size());
    for (std::size_t i = 0; i < sums.size(); ++i)
      sums[i] += factor * float_of(std::uint32_t{halves[i]} << 16U);
  }
}

}  // namespace

void compress(Compression compression, std::span<const float> values,
              std::vector<std::byte>& bytes) {
  if (compression == Compression::Float32) return append(bytes, values.data(), values.size());
  bytes.reserve(bytes.size() + values.size() * 17 / 8);
  for (std::size_t at = 0; at < values.size(); at += kBlock) {
    const auto block = values.subspan(at, std::min(kBlock, values.size() - at));
    shorten(block, bytes);
  }
}

Bytes add_decompressed(Compression compression, Bytes bytes, float factor, std::span<float> sums) {
  for (std::size_t at = 0; at < sums.size(); at += kBlock) {
    const auto block = sums.subspan(at, std::min(kBlock, sums.size() - at));
    std::uint8_t width = 4;
    if (compression == Compression::BFloat16) consume(bytes, &width, 1);
    add_shortened(bytes, width, factor, block);
  }
  return bytes;
}

void subtract(std::span<const float> base, std::span<float> values) {
  for (std::size_t i = 0; i < values.size(); ++i) {
    const std::uint32_t kept = bits_of(values[i]) == bits_of(base[i]) ? 0 : ~0U;
    values[i] = float_of(bits_of(values[i] - base[i]) & kept);
  }
}

PACELINE_VECTOR_CLONES
float max_norm(std::span<const float> values) {
  const float largest = largest_magnitude(values);
  return std::isnan(largest) ? HUGE_VALF : largest;
}

bool is_bfloat16(std::span<const float> values) { return (used_bits(values) & 0xffffU) == 0; }

void round_to_bfloat16(std::span<float> values) {
  for (float& value : values) value = nearest_bfloat16(value);
}

Result<Compression> parse_compression(std::string_view name) {
  const auto found = std::ranges::find(kNames, name);
  if (found != std::end(kNames)) return static_cast<Compression>(found - std::begin(kNames));
  return fail(Code::InvalidArgument, cat("\"", name, "\" is not a known compression"),
              "use float32, bf16 or sparse");
}

std::string_view to_string(Compression compression) {
  return kNames[static_cast<std::size_t>(compression)];
}

}  // namespace paceline::compression
