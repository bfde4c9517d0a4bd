#include "paceline/compression/compressor.h"

#include <array>
#include <charconv>
#include <cstring>

#include "paceline/base/text.h"
#include "paceline/base/vector_clones.h"
#include "paceline/compression/bits.h"

namespace paceline::compression {
namespace {

constexpr std::string_view kNames[] = {"float32", "bf16", "sparse", "int8", "int4", "lowrank"};

using kernels::from_bfloat16;
using kernels::from_float16;
using kernels::to_bfloat16;
using kernels::to_float16;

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

constexpr std::size_t width_of(Precision type) {
  return type == Precision::Zero ? 0 : type < Precision::Float32 ? 2 : 4;
}

PACELINE_VECTOR_CLONES
void shorten(Precision type, std::span<const float> block, std::vector<std::byte>& bytes) {
  std::uint32_t used = 0;
  for (const float value : block) used |= bits_of(value);
  std::array<std::uint16_t, kBlock> halves{};
  std::uint32_t lost = 0;
  if (type == Precision::Float16) {
    for (std::size_t i = 0; i < block.size(); ++i) {
      halves[i] = to_float16(block[i]);
      lost |= bits_of(from_float16(halves[i])) ^ bits_of(block[i]);
    }
  } else {
    for (std::size_t i = 0; i < block.size(); ++i)
      halves[i] = static_cast<std::uint16_t>(bits_of(block[i]) >> 16U);
    lost = type == Precision::BFloat16 ? used & 0xffffU : used;
  }
  if (lost != 0) type = Precision::Float32;
  if (used == 0) type = Precision::Zero;
  append(bytes, &type, 1);
  if (width_of(type) == 4) append(bytes, block.data(), block.size());
  if (width_of(type) == 2) append(bytes, halves.data(), block.size());
}

PACELINE_VECTOR_CLONES
void add_shortened(Bytes& bytes, Precision type, float factor, std::span<float> sums) {
  if (width_of(type) == 4) {
    std::array<float, kBlock> values{};
    consume(bytes, values.data(), sums.size());
    for (std::size_t i = 0; i < sums.size(); ++i) sums[i] += factor * values[i];
  }
  if (width_of(type) != 2) return;
  std::array<std::uint16_t, kBlock> halves{};
  consume(bytes, halves.data(), sums.size());
  if (type == Precision::Float16) {
    for (std::size_t i = 0; i < sums.size(); ++i) sums[i] += factor * from_float16(halves[i]);
  } else {
    for (std::size_t i = 0; i < sums.size(); ++i)
      sums[i] += factor * float_of(std::uint32_t{halves[i]} << 16U);
  }
}

}  // namespace

void compress(Compression compression, std::span<const float> values, std::vector<std::byte>& bytes,
              std::span<const Precision> wanted) {
  if (compression == Compression::Float32) return append(bytes, values.data(), values.size());
  bytes.reserve(bytes.size() + values.size() * 17 / 8);
  for (std::size_t at = 0; at < values.size(); at += kBlock) {
    const Precision type = wanted.empty() ? Precision::BFloat16 : wanted[at / kBlock];
    shorten(type, values.subspan(at, std::min(kBlock, values.size() - at)), bytes);
  }
}

Bytes widen(Bytes bytes, std::size_t count, std::vector<Precision>& types) {
  types.resize((count + kBlock - 1) / kBlock);
  for (std::size_t at = 0; at < count; at += kBlock) {
    Precision type = Precision::Float32;
    consume(bytes, &type, 1);
    bytes = bytes.subspan(std::min(bytes.size(), width_of(type) * std::min(kBlock, count - at)));
    Precision& common = types[at / kBlock];
    if (common == Precision::Zero) common = type;
    if (type != Precision::Zero && type != common) common = Precision::Float32;
  }
  return bytes;
}

Bytes add_decompressed(Compression compression, Bytes bytes, float factor, std::span<float> sums) {
  for (std::size_t at = 0; at < sums.size(); at += kBlock) {
    Precision type = Precision::Float32;
    if (compression == Compression::BFloat16) consume(bytes, &type, 1);
    add_shortened(bytes, type, factor, sums.subspan(at, std::min(kBlock, sums.size() - at)));
  }
  return bytes;
}

void subtract(std::span<const float> base, std::span<float> values) {
  for (std::size_t i = 0; i < values.size(); ++i) values[i] = minus(values[i], base[i]);
}

PACELINE_VECTOR_CLONES
float max_norm(std::span<const float> values) {
  const float largest = largest_magnitude(values);
  return std::isnan(largest) ? HUGE_VALF : largest;
}

PACELINE_VECTOR_CLONES
void round_to(Precision type, std::span<float> values) {
  if (type == Precision::BFloat16) {
    for (float& value : values) value = from_bfloat16(to_bfloat16(value));
  } else if (type == Precision::Float16) {
    for (float& value : values) value = from_float16(to_float16(value));
  }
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
  CompressionSpec spec{LowRank, CompressionSpec::kDefaultRank};
  if (text == to_string(LowRank)) return spec;
  constexpr std::string_view kPrefix = "lowrank:";
  if (!text.starts_with(kPrefix)) {
    return invalid(cat("the compression '", text, "' is unknown"),
                   "use float32, bf16, int8, int4 or lowrank:R");
  }
  const char* const end = text.data() + text.size();
  const auto [stop, error] = std::from_chars(text.data() + kPrefix.size(), end, spec.rank);
  if (error == std::errc() && stop == end && spec.rank <= CompressionSpec::kMaxRank) return spec;
  return invalid(cat("the compression '", text, "' has an invalid rank"),
                 cat("give an integer from 0 to ", CompressionSpec::kMaxRank, ", as in lowrank:4"));
}

}  // namespace paceline::compression
