#include "paceline/parameter_server/quantization/push_codec.h"

#include <algorithm>
#include <vector>

#include "paceline/base/copy.h"
#include "paceline/compression/quantizer.h"

namespace paceline::parameter_server {

bool PushCodec::encode(const Piece& piece, std::uint64_t seed, std::span<const float> gradient,
                       std::span<std::byte> bytes) {
  const std::span<const float> values = piece.values(gradient);
  if (piece.type == Compression::Float32) {
    copy_to(std::as_bytes(values), piece.bytes(bytes).begin());
    return true;
  }
  if (piece.type == Compression::LowRank)
    return compression::encode_low_rank(piece.format, piece.seed(seed), values, piece.bytes(bytes));
  std::vector<float> residual(values.size());
  return compression::quantize_matrix(piece.type, piece.format.shape, values, residual, residual,
                                      piece.bytes(bytes));
}

bool PushCodec::encode_with_feedback(const Piece& piece, std::uint64_t seed,
                                     std::span<const float> gradient,
                                     std::span<const float> residual,
                                     std::span<float> next_residual, std::span<std::byte> bytes) {
  if (piece.type != Compression::Int4 && piece.type != Compression::Int8)
    return encode(piece, seed, gradient, bytes);
  // The server ignores a tensor that has no gradient, so its residual waits for a later step.
  if (std::ranges::all_of(piece.values(gradient), [](float value) { return value == 0; })) {
    std::ranges::fill(piece.bytes(bytes), std::byte{0});
    copy_to(piece.values(residual), piece.values(next_residual).begin());
    return true;
  }
  return compression::quantize_matrix(piece.type, piece.format.shape, piece.values(gradient),
                                      piece.values(residual), piece.values(next_residual),
                                      piece.bytes(bytes));
}

bool PushCodec::decode(std::span<const std::byte> bytes, std::span<float> gradient) const {
  if (bytes.size() != size()) return false;
  for (const Piece& piece : pieces()) {
    const std::span<float> values = piece.values(gradient);
    if (piece.type == Compression::Float32) {
      copy_to(piece.bytes(bytes), std::as_writable_bytes(values).begin());
    } else if (piece.type == Compression::LowRank) {
      compression::decode_low_rank(piece.format, piece.bytes(bytes), values);
    } else {
      compression::dequantize_matrix(piece.type, piece.format.shape, piece.bytes(bytes), values);
    }
  }
  return true;
}

}  // namespace paceline::parameter_server
