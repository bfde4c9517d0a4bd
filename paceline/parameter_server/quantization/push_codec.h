#pragma once

#include <cstdint>
#include <span>

#include "paceline/parameter_server/quantization/shard_layout.h"

namespace paceline::parameter_server {

// Compresses one shard's gradient, piece by piece. All spans cover the shard.
class PushCodec {
 public:
  PushCodec(CompressionSpec compression, std::span<const ShardPart> parts)
      : compression_(compression), layout_(compression, parts, ShardLayout::Direction::Push) {}

  CompressionSpec compression() const { return compression_; }
  std::size_t count() const { return layout_.count; }  // floats
  std::size_t size() const { return layout_.size; }    // bytes
  std::span<const Piece> pieces() const { return layout_.pieces; }

  // The next two return false if the piece is too large to encode, or not finite.

  // The bytes depend only on the gradient and the seed.
  static bool encode(const Piece& piece, std::uint64_t seed, std::span<const float> gradient,
                     std::span<std::byte> bytes);
  // Works like compression::quantize_matrix(). Only Int8 and Int4 have a residual, because LowRank
  // is unbiased.
  static bool encode_with_feedback(const Piece& piece, std::uint64_t seed,
                                   std::span<const float> gradient, std::span<const float> residual,
                                   std::span<float> next_residual, std::span<std::byte> bytes);

  // Accepts any bytes. Returns false if their size is wrong.
  bool decode(std::span<const std::byte> bytes, std::span<float> gradient) const;

 private:
  CompressionSpec compression_;
  ShardLayout layout_;
};

}  // namespace paceline::parameter_server
