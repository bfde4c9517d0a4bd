#include "paceline/algo/compression/compressor.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/base/vector_clones.h"

namespace paceline::compression {
namespace {

constexpr std::string_view kNames[] = {"float32", "bf16", "int8"};
constexpr std::size_t kBlock = 256;  // Number of int8 values that share a scale.

std::size_t blocks_of(std::size_t count) { return (count + kBlock - 1) / kBlock; }

PACELINE_VECTOR_CLONES
void to_bf16(const float* __restrict values, std::uint16_t* __restrict out, std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) {
    const auto bits = std::bit_cast<std::uint32_t>(values[i]);
    out[i] = static_cast<std::uint16_t>((bits + 0x7fffU + ((bits >> 16U) & 1U)) >> 16U);
  }
}

PACELINE_VECTOR_CLONES
void from_bf16(const std::uint16_t* __restrict in, float* __restrict values, std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) {
    values[i] = std::bit_cast<float>(static_cast<std::uint32_t>(in[i]) << 16U);
  }
}

// Converts at most kBlock values, and returns their scale.
PACELINE_VECTOR_CLONES
float to_int8(const float* __restrict values, std::int8_t* __restrict out, std::size_t size) {
  float largest = 0;
  for (std::size_t i = 0; i < size; ++i) largest = std::max(largest, std::abs(values[i]));
  const float inverse = largest > 1e-30F ? 127 / largest : 0;  // Tiny values become 0.
  for (std::size_t i = 0; i < size; ++i) {
    const float scaled = values[i] * inverse;
    out[i] = static_cast<std::int8_t>(scaled + (scaled < 0 ? -0.5F : 0.5F));
  }
  return largest / 127;
}

PACELINE_VECTOR_CLONES
void from_int8(const std::int8_t* __restrict in, float scale, float* __restrict values,
               std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) values[i] = scale * static_cast<float>(in[i]);
}

}  // namespace

std::size_t compressed_size(Compression compression, std::size_t count) {
  if (compression == Compression::Float32) return count * sizeof(float);
  if (compression == Compression::BFloat16) return count * sizeof(std::uint16_t);
  return blocks_of(count) * sizeof(float) + count;
}

void compress(Compression compression, std::span<const float> values, std::span<std::byte> bytes) {
  const std::size_t count = values.size();
  PACELINE_CHECK(bytes.size() >= compressed_size(compression, count), "room for the numbers");
  if (compression == Compression::Float32) {
    std::copy_n(values.data(), count, reinterpret_cast<float*>(bytes.data()));
  } else if (compression == Compression::BFloat16) {
    to_bf16(values.data(), reinterpret_cast<std::uint16_t*>(bytes.data()), count);
  } else {
    auto* const scales = reinterpret_cast<float*>(bytes.data());
    auto* const out = reinterpret_cast<std::int8_t*>(scales + blocks_of(count));
    for (std::size_t i = 0; i < count; i += kBlock) {
      scales[i / kBlock] = to_int8(&values[i], out + i, std::min(kBlock, count - i));
    }
  }
}

void decompress(Compression compression, std::span<const std::byte> bytes,
                std::span<float> values) {
  const std::size_t count = values.size();
  PACELINE_CHECK(bytes.size() >= compressed_size(compression, count), "all numbers are there");
  if (compression == Compression::Float32) {
    std::copy_n(reinterpret_cast<const float*>(bytes.data()), count, values.data());
  } else if (compression == Compression::BFloat16) {
    from_bf16(reinterpret_cast<const std::uint16_t*>(bytes.data()), values.data(), count);
  } else {
    const auto* const scales = reinterpret_cast<const float*>(bytes.data());
    const auto* const in = reinterpret_cast<const std::int8_t*>(scales + blocks_of(count));
    for (std::size_t i = 0; i < count; i += kBlock) {
      from_int8(in + i, scales[i / kBlock], &values[i], std::min(kBlock, count - i));
    }
  }
}

Result<Compression> parse_compression(std::string_view name) {
  const auto found = std::ranges::find(kNames, name);
  if (found != std::end(kNames)) return static_cast<Compression>(found - std::begin(kNames));
  return fail(Code::InvalidArgument, cat("\"", name, "\" is not a known compression"),
              "use float32, bf16 or int8");
}

std::string_view to_string(Compression compression) {
  return kNames[static_cast<std::size_t>(compression)];
}

}  // namespace paceline::compression
