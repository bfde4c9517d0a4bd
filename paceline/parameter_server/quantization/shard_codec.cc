#include "paceline/parameter_server/quantization/shard_codec.h"

#include <algorithm>

#include "paceline/algo/compression/quantizer.h"
#include "paceline/base/copy.h"

namespace paceline::core::ps {

ShardCodec::ShardCodec(Compression type, std::span<const ShardPart> parts) : type_(type) {
  constexpr std::size_t kMaxPiece = 4096 * compression::kBlock;
  for (const ShardPart& part : parts) {
    const bool is_buffer = part.kind == TensorKind::Buffer;
    for (std::size_t done = 0; done < part.count; done += kMaxPiece) {
      const std::size_t count = std::min(kMaxPiece, part.count - done);
      const std::size_t size =
          is_buffer ? count * sizeof(float) : compression::quantized_size(type, count);
      pieces_.push_back({count_, count, size_, size, is_buffer});
      count_ += count;
      size_ += size;
    }
  }
}

bool ShardCodec::encode_gradient(const Piece& piece, std::span<const float> gradient,
                                 std::span<const float> residual, std::span<float> next_residual,
                                 std::span<std::byte> bytes) const {
  if (piece.is_buffer) {
    copy_to(std::as_bytes(piece.values(gradient)), piece.bytes(bytes).begin());
    return true;
  }
  // The server ignores a tensor that has no gradient, so its residual waits for a later step.
  if (std::ranges::all_of(piece.values(gradient), [](float value) { return value == 0; })) {
    std::ranges::fill(piece.bytes(bytes), std::byte{0});
    copy_to(piece.values(residual), piece.values(next_residual).begin());
    return true;
  }
  return compression::quantize(type_, piece.values(gradient), piece.values(residual),
                               piece.values(next_residual), piece.bytes(bytes));
}

bool ShardCodec::encode_difference(std::span<const float> weights, std::span<float> view,
                                   std::span<std::byte> bytes) const {
  for (const Piece& piece : pieces_) {
    const std::span<const float> values = piece.values(weights);
    if (piece.is_buffer) {
      copy_to(values, piece.values(view).begin());
      copy_to(std::as_bytes(values), piece.bytes(bytes).begin());
    } else if (!compression::quantize_difference(type_, values, piece.values(view),
                                                 piece.bytes(bytes))) {
      return false;
    }
  }
  return true;
}

void ShardCodec::decode(std::span<const std::byte> bytes, std::span<const float> base,
                        std::span<float> values) const {
  for (const Piece& piece : pieces_) {
    if (piece.is_buffer) {
      copy_to(piece.bytes(bytes), std::as_writable_bytes(piece.values(values)).begin());
    } else {
      compression::dequantize(type_, piece.bytes(bytes), base.empty() ? base : piece.values(base),
                              piece.values(values));
    }
  }
}

}  // namespace paceline::core::ps
