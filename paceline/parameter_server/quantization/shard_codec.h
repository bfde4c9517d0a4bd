#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/tensor.h"

namespace paceline::core::ps {

// The quantized layout of one shard, for gradients and for differences of weights. No block spans
// two tensors, because their scales differ. Buffers stay float32, because a rounding error could
// make a running variance negative.
class ShardCodec {
 public:
  // A range of one tensor. It is short, so a push can leave piece by piece.
  struct Piece {
    std::size_t first = 0;  // floats
    std::size_t count = 0;
    std::size_t offset = 0;  // bytes
    std::size_t size = 0;
    bool is_buffer = false;

    auto values(auto shard) const { return shard.subspan(first, count); }
    auto bytes(auto payload) const { return payload.subspan(offset, size); }
  };

  ShardCodec(Compression type, std::span<const ShardPart> parts);

  Compression type() const { return type_; }
  std::size_t count() const { return count_; }  // floats
  std::size_t size() const { return size_; }    // bytes
  std::span<const Piece> pieces() const { return pieces_; }

  // These three work like the functions of algo/compression/quantizer.h. All spans cover the shard.
  bool encode_gradient(const Piece& piece, std::span<const float> gradient,
                       std::span<const float> residual, std::span<float> next_residual,
                       std::span<std::byte> bytes) const;
  bool encode_difference(std::span<const float> weights, std::span<float> view,
                         std::span<std::byte> bytes) const;
  void decode(std::span<const std::byte> bytes, std::span<const float> base,
              std::span<float> values) const;

 private:
  Compression type_;
  std::vector<Piece> pieces_;
  std::size_t count_ = 0;
  std::size_t size_ = 0;
};

}  // namespace paceline::core::ps
