#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

// One bit for each value (DRIVE, Vargaftik et al. 2021). A random rotation makes the 128 values of
// a block look like Gaussian noise. The bytes hold their signs, and a scale that makes the decoded
// block an unbiased estimate. Its squared error is pi / 2 - 1 = 0.57 times the block's squared
// norm. All machines compute the same bits.
//
// The rotation is two randomized Hadamard transforms. With only one, a dominant value would decide
// all signs, and the other values of its block would never arrive.
//
// A tile of 1,024 values interleaves eight blocks, so each block is one lane of a vector register.
// A short last tile is padded. In both functions, `bytes` has signs_size().
namespace paceline::compression {

inline constexpr std::size_t kSignTile = 1024;                        // values
inline constexpr std::size_t kSignTileBytes = kSignTile / 8 + 8 * 2;  // With 16-bit scales.

constexpr std::size_t signs_size(std::size_t count) {
  return (count + kSignTile - 1) / kSignTile * kSignTileBytes;
}

// The magnitudes must be below 1e15, so that sums of their squares are finite.
void encode_signs(std::uint64_t seed, std::span<const float> values, std::span<std::byte> bytes);
// It accepts any bytes.
void decode_signs(std::uint64_t seed, std::span<const std::byte> bytes, std::span<float> values);

}  // namespace paceline::compression
