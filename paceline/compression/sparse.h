#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

// The codec of merges (ADR 22). Its messages have a fixed size, so a device makes them without
// waiting. python/paceline/_state/sparse.py does that with tensors, and gives the same bits.
//
// A segment of weights is a matrix of `depth` layers, filled up with zeros. A tile is 64 lanes
// (columns) of it. Layer i is row i / groups of group i % groups. In each lane, only the largest
// value of each group is sent, as one signed byte: its magnitude is row * levels + level, and its
// value is level * scale. With 127 / rows levels, the byte is full at any rate.
//
// A block has the 64 bytes of one tile and group, and then their scale as bfloat16. A message is
// [tiles, groups] blocks. A scale is not finite if a value was not. Any bytes can be decoded.
namespace paceline::compression::sparse {

inline constexpr std::size_t kLanes = 64;
inline constexpr std::size_t kBlockBytes = kLanes + 2;
inline constexpr std::size_t kMaxDepth = 120;

struct Shape {
  std::uint32_t depth = 1;
  std::uint32_t groups = 1;  // From 1 to `depth`.

  // The shape that comes nearest to `bits` for each of `count` weights.
  static Shape of(std::size_t count, double bits);
  std::size_t tile() const { return kLanes * depth; }  // weights
  std::size_t tiles(std::size_t count) const { return (count + tile() - 1) / tile(); }
  std::size_t bytes(std::size_t count) const { return tiles(count) * groups * kBlockBytes; }
};

// Consecutive weights of a segment.
struct Run {
  float* weights;
  std::uint32_t count;
  std::uint32_t dropped_bits;  // Low bits of a float that their own type lacks.
};

struct Term {
  const std::byte* blocks;
  std::uint32_t groups;
  float to_base;
  float to_weights;
};

// One pass over the weights x and the base z of a segment:
//
//   z += to_base * term    x += to_weights * term, and as much as z has moved    out = x - z
//
// For narrow weights, z counts as rounded to their type. So its other bits are never a change.
struct Merge {
  std::span<const Run> runs;  // Without them, only the base moves.
  std::span<float> base;
  std::span<const Term> terms;
  Shape shape;               // Its groups are those of `out`.
  std::byte* out = nullptr;  // May be null.

  void run(std::size_t part = 0, std::size_t parts = 1) const;  // Parts may run at the same time.
};

// These three need no segment: the values are [tiles, depth, 64]. None is sent larger than `limit`.
void compress(Shape shape, std::span<const float> values, float limit, std::byte* blocks);
void add_decompressed(Shape shape, const std::byte* blocks, float factor, std::span<float> sums);
struct Magnitude {
  double squares = 0;  // Of the largest value in each block.
  float largest = 0;   // A NaN counts as infinite.
};
Magnitude measure(Shape shape, std::span<const std::byte> blocks);

}  // namespace paceline::compression::sparse
