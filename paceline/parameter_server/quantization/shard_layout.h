#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"
#include "paceline/kernels/piece.h"
#include "paceline/processing/processor.h"

namespace paceline::parameter_server {

// The pieces of a shard's compressed payload. Sender and receiver derive them from the same parts.
// All compressions cut a shard at the same places.
//
// No piece spans two tensors, because their scales differ. Buffers stay float32, because a rounding
// error could make a running variance negative. Under LowRank, short vectors and thin matrices use
// Int4, and long vectors have only signs. Tables have no pieces, because they are sent as rows.
struct ShardLayout {
  // Only a push has scales for rows and columns, because no optimizer state sees a pull's error.
  enum class Direction : std::uint8_t { Push, Pull };

  ShardLayout(CompressionSpec compression, std::span<const ShardPart> parts, Direction direction);

  std::vector<kernels::Piece> pieces;
  std::size_t count = 0;  // floats
  std::size_t size = 0;   // bytes
};

// The launch of a kernel of kernels/codec.h over these pieces.
processing::Launch launch_over(std::span<const kernels::Piece> pieces);

}  // namespace paceline::parameter_server
