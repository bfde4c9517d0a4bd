#include "paceline/parameter_server/quantization/pull_codec.h"

#include "paceline/base/copy.h"
#include "paceline/compression/quantizer.h"

namespace paceline::parameter_server {

bool PullCodec::encode_difference(std::uint64_t seed, std::span<const float> weights,
                                  std::span<float> view, std::span<std::byte> bytes) const {
  for (const Piece& piece : layout_.pieces) {
    const std::span<const float> values = piece.values(weights);
    if (piece.type == Compression::Float32) {
      copy_to(values, piece.values(view).begin());
      copy_to(std::as_bytes(values), piece.bytes(bytes).begin());
    } else if (piece.type == Compression::LowRank) {
      if (!compression::encode_low_rank_difference(piece.format, piece.seed(seed), values,
                                                   piece.values(view), piece.bytes(bytes))) {
        return false;
      }
    } else if (!compression::quantize_difference(piece.type, values, piece.values(view),
                                                 piece.bytes(bytes))) {
      return false;
    }
  }
  return true;
}

void PullCodec::decode(std::span<const std::byte> bytes, std::span<const float> base,
                       std::span<float> values) const {
  for (const Piece& piece : layout_.pieces) {
    const std::span<float> sums = piece.values(values);
    if (piece.type == Compression::Float32) {
      copy_to(piece.bytes(bytes), std::as_writable_bytes(sums).begin());
    } else if (piece.type == Compression::LowRank) {
      compression::add_low_rank(piece.format, piece.bytes(bytes), piece.values(base), sums);
    } else {
      compression::dequantize(piece.type, piece.bytes(bytes), piece.values(base), sums);
    }
  }
}

}  // namespace paceline::parameter_server
