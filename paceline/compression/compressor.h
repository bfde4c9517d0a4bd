#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

// BFloat16 is in kernels/tensors.h, and Sparse in sparse.h. Int8 and Int4 are in
// kernels/quantizer.h, and LowRank is in kernels/low_rank.h.
namespace paceline::compression {

inline constexpr std::size_t kBlock = 128;  // values

// The choice of a run for a slow link. docs/explanation/quantization.md has the measurements.
inline constexpr Compression kDefaultQuantization = Compression::Int4;

// BFloat16 only rounds, so it needs no error feedback.
constexpr bool is_lossy(Compression compression) { return compression >= Compression::Sparse; }
// No compression of `count` values needs more bytes.
constexpr std::size_t max_size(std::size_t count) { return 5 * count + 32; }

// Appends to `bytes`, and loses nothing. A block of zeros takes one byte.
void compress(std::span<const float> values, std::vector<std::byte>& bytes);
// Adds the values times `factor` to `sums`, and returns the bytes that follow them. It accepts any
// bytes, and all machines get the same result.
std::span<const std::byte> add_decompressed(std::span<const std::byte> bytes, float factor,
                                            std::span<float> sums);

// Subtracts `base` from the values. A mask may be infinite, so equal values always give 0.
void subtract(std::span<const float> base, std::span<float> values);
float max_norm(std::span<const float> values);  // A NaN counts as infinite.

// The names are "float32", "bf16", "sparse", "int8", "int4" and "lowrank".
std::string_view to_string(Compression compression);
std::string to_string(CompressionSpec spec);  // "int4", "lowrank:4"
// Accepts the compressions that a user may choose. "lowrank" has the default rank.
Result<CompressionSpec> parse_compression(std::string_view text);

}  // namespace paceline::compression
