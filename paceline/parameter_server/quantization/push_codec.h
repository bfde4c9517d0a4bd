#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/parameter_server/quantization/shard_codec.h"

namespace paceline::core::ps {

// The quantized layout of one shard's gradient. A buffer stays float32. Any other tensor is a
// sequence of quantized matrices (algo/compression/quantizer.h). Each matrix follows its
// TensorShape, because a server knows only the sizes of the tensors.
class PushCodec {
 public:
  // A buffer or a matrix. A matrix is short, so a push can leave piece by piece.
  struct Piece : TensorRange {
    TensorShape shape;
  };

  // The shard has the floats [begin, end) of the model.
  PushCodec(Compression type, std::span<const Tensor> tensors, std::uint64_t begin,
            std::uint64_t end);

  Compression type() const { return type_; }
  std::size_t count() const { return count_; }  // floats
  std::size_t size() const { return size_; }    // bytes
  std::span<const Piece> pieces() const { return pieces_; }

  // Works like compression::quantize_matrix(). All spans cover the shard.
  bool encode(const Piece& piece, std::span<const float> gradient, std::span<const float> residual,
              std::span<float> next_residual, std::span<std::byte> bytes) const;
  // Accepts any bytes. Returns false if they do not fit the parts.
  static bool decode(Compression type, std::span<const ShardPart> parts,
                     std::span<const std::byte> bytes, std::span<float> gradient);

 private:
  void add_pieces(const Tensor& tensor, std::uint64_t from, std::uint64_t to);

  Compression type_;
  std::vector<Piece> pieces_;
  std::size_t count_ = 0;
  std::size_t size_ = 0;
};

}  // namespace paceline::core::ps
