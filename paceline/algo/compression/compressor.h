#pragma once

#include <cstddef>
#include <span>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::compression {

// BFloat16 keeps the upper 2 bytes of each float. It rounds to the nearest value, and ties to even.
// Int8 has one scale for each block of 256 floats, and then integers from -127 to 127. That
// makes 1.016 bytes for each float. The error is at most 1/254 of the largest value in the block.

// Returns the bytes that `count` floats need.
std::size_t compressed_size(Compression compression, std::size_t count);
// `bytes` has that size and is aligned for floats. A lossy compression needs finite values.
void compress(Compression compression, std::span<const float> values, std::span<std::byte> bytes);
void decompress(Compression compression, std::span<const std::byte> bytes, std::span<float> values);

// The names are "float32", "bf16" and "int8".
Result<Compression> parse_compression(std::string_view name);
std::string_view to_string(Compression compression);

}  // namespace paceline::compression
