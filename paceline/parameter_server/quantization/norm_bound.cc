#include "paceline/parameter_server/quantization/norm_bound.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <limits>
#include <vector>

#include "paceline/base/finite.h"
#include "paceline/kernels/piece.h"

namespace paceline::parameter_server {
namespace {

using kernels::Byte;
using kernels::Index;
using kernels::Piece;

template <typename Number>
Number number_at(const Byte* bytes) {
  Number number{};
  std::memcpy(&number, bytes, sizeof number);
  return number;
}

// The decoder multiplies up to three such numbers in float32.
double without_overflow(double value) {
  constexpr double kMax = 1e10;
  return std::abs(value) <= kMax ? std::abs(value) : std::numeric_limits<double>::infinity();
}

// Returns the largest scale of the rows that have some of these values. No column's scale
// exceeds 1.
double largest_row_scale(const Piece& piece, const Byte* scales, Index first, Index count) {
  if (!piece.has_scales) return 1;
  const Byte* const of_rows = scales + piece.columns;
  const Index last = std::min((first + count - 1) / piece.columns, piece.rows - 1);
  return kernels::scale_of(*std::min_element(of_rows + first / piece.columns, of_rows + last + 1));
}

double bound_quantized(const Piece& piece, const Byte* bytes) {
  const kernels::Quantizer quantizer = piece.quantizer();
  double squares = 0;
  for (Index at = 0; at < piece.count(); at += kernels::kQuantizedBlock) {
    const auto scale = number_at<float>(bytes + piece.blocks_offset() + quantizer.size(at));
    const double largest = without_overflow(scale) * quantizer.zero_point() *
                           largest_row_scale(piece, bytes, at, kernels::kQuantizedBlock);
    squares += kernels::kQuantizedBlock * largest * largest;
  }
  return squares;
}

double norm_of_factor(const Byte* bytes, Index count) {
  std::vector<float> factor(count);
  kernels::Quantizer{4}.decode(bytes, count, factor.data());
  return without_overflow(std::sqrt(sum_of_squares(factor)));
}

// A block of signs has kSignBlock values of the size of its scale. Each of the two transforms
// multiplies its squared norm by kSignBlock.
double bound_low_rank(const Piece& piece, const Byte* bytes) {
  using kernels::kSignBlock, kernels::kSignLanes, kernels::kSignTile;
  const kernels::LowRank codec = piece.low_rank();
  double of_signs = 0;
  for (Index at = 0; at < piece.count(); at += kSignTile) {
    const Byte* const tile = bytes + codec.signs_offset() + kernels::signs_size(at);
    const double of_rows = largest_row_scale(piece, bytes + codec.scales_offset(), at, kSignTile);
    for (Index lane = 0; lane < kSignLanes; ++lane) {
      const auto half =
          number_at<kernels::Half>(tile + kSignTile / 8 + lane * sizeof(kernels::Half));
      const double scale = without_overflow(kernels::from_bfloat16(half)) * of_rows;
      of_signs += kSignBlock * kSignBlock * kSignBlock * scale * scale;
    }
  }
  const double of_product =
      norm_of_factor(bytes + sizeof(kernels::LowRank::Header), piece.rank * piece.rows) *
      norm_of_factor(bytes + codec.right_offset(), piece.rank * piece.columns);
  const double norm = without_overflow(kernels::LowRank::header_of(bytes).unit) *
                      (std::sqrt(of_signs) + of_product);
  return 1.001 * norm * norm;  // The decoder rounds.
}

}  // namespace

optim::Squares bound_squares(const DenseValues& values) {
  const auto* const payload = reinterpret_cast<const Byte*>(values.payload->bytes().data());
  optim::Squares squares;
  for (const Piece& piece : values.pieces) {
    if (piece.encoding == kernels::Encoding::Float32) {
      squares.others += sum_of_squares(values.buffer(piece.first, piece.count()));
    } else if (piece.encoding == kernels::Encoding::LowRank) {
      squares.trained += bound_low_rank(piece, payload + piece.offset);
    } else {
      squares.trained += bound_quantized(piece, payload + piece.offset);
    }
  }
  return squares;
}

}  // namespace paceline::parameter_server
