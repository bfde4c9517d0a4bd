#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"
#include "paceline/compression/low_rank.h"

namespace paceline::parameter_server {

// Consecutive values of one tensor that are encoded together, as a matrix. A piece is short, so it
// stays in the cache, and a push can leave piece by piece.
struct Piece {
  std::size_t first = 0;   // Place in the shard, in floats.
  std::size_t offset = 0;  // Place in the payload, in bytes.
  std::size_t size = 0;    // bytes
  Compression type = Compression::Float32;
  compression::LowRankFormat format;  // Other types use only its shape.

  auto values(auto shard) const { return shard.subspan(first, format.shape.size()); }
  auto bytes(auto payload) const { return payload.subspan(offset, size); }
  // Derives the piece's own seed from that of the payload.
  std::uint32_t seed(std::uint64_t of_payload) const;
};

// The pieces of a shard's compressed payload. Sender and receiver derive them from the same parts.
//
// No piece spans two tensors, because their scales differ. Buffers stay float32, because a rounding
// error could make a running variance negative. Under LowRank, short vectors and thin matrices use
// Int4, and long vectors have only signs. Tables have no pieces, because they are sent as rows.
struct ShardLayout {
  // Only a push has scales for rows and columns, because no optimizer state sees a pull's error.
  enum class Direction : std::uint8_t { Push, Pull };

  ShardLayout(CompressionSpec compression, std::span<const ShardPart> parts, Direction direction);

  std::vector<Piece> pieces;
  std::size_t count = 0;  // floats
  std::size_t size = 0;   // bytes
};

}  // namespace paceline::parameter_server
