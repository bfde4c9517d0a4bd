#include "paceline/compression/matrix_scales.h"

#include <utility>
#include <vector>

#include "paceline/base/vector_clones.h"
#include "paceline/compression/bits.h"

namespace paceline::compression {
namespace {

// A scale keeps three of a float's 23 mantissa bits.
constexpr std::uint32_t kScaleShift = 20;

inline float scale_of(std::byte code) {
  return float_of(bits_of(1.0F) - (static_cast<std::uint32_t>(code) << kScaleShift));
}

// Rounds up to the next scale. A NaN, such as 0 / 0, gets the scale 1.
inline std::byte code_of(float ratio) {
  const std::uint32_t below_one = bits_of(1.0F) - std::min(bits_of(ratio), bits_of(1.0F));
  return static_cast<std::byte>(std::min(below_one >> kScaleShift, 255U));
}

// Writes the scale of each squared norm, and returns the inverses of the scales.
std::vector<float> encode_norms(std::vector<float> squares, std::span<std::byte> scales) {
  const float largest = largest_magnitude(squares);
  for (std::size_t i = 0; i < squares.size(); ++i) {
    scales[i] = code_of(std::sqrt(squares[i] / largest));
    squares[i] = 1 / scale_of(scales[i]);
  }
  return squares;
}

}  // namespace

PACELINE_VECTOR_CLONES
void equilibrate(TensorShape shape, std::span<float> values, std::span<std::byte> scales) {
  const std::size_t columns = shape.columns;
  std::vector<float> maxima(columns);
  for (std::size_t r = 0; r < shape.rows; ++r) {
    const std::span<const float> row = values.subspan(r * columns, columns);
    for (std::size_t c = 0; c < columns; ++c) maxima[c] = std::max(maxima[c], std::abs(row[c]));
  }
  const float largest = largest_magnitude(maxima);
  std::ranges::transform(maxima, scales.begin(), [=](float max) { return code_of(max / largest); });

  std::vector<float> inverses(columns);
  for (std::size_t c = 0; c < columns; ++c) inverses[c] = 1 / scale_of(scales[c]);
  for (std::size_t r = 0; r < shape.rows; ++r) {
    const std::span<float> row = values.subspan(r * columns, columns);
    for (std::size_t c = 0; c < columns; ++c) row[c] *= inverses[c];
    scales[columns + r] = code_of(largest_magnitude(row) / largest);
    const float inverse = 1 / scale_of(scales[columns + r]);
    for (float& value : row) value *= inverse;
  }
}

PACELINE_VECTOR_CLONES
void equilibrate_norms(TensorShape shape, std::span<float> values, std::span<std::byte> scales) {
  constexpr float kTiny = 1e-30F;  // Keeps the inverse of a zero row or column finite.
  const std::size_t columns = shape.columns;
  std::vector<float> row_squares(shape.rows);
  std::vector<float> column_squares(columns, 1);
  std::vector<float> weights(columns);
  // In the first round, one large column may decide the norms of all rows.
  for (int round = 0; round < 2; ++round) {
    for (std::size_t c = 0; c < columns; ++c) weights[c] = 1 / (column_squares[c] + kTiny);
    std::ranges::fill(column_squares, 0.0F);
    for (std::size_t r = 0; r < shape.rows; ++r) {
      const std::span<const float> row = values.subspan(r * columns, columns);
      row_squares[r] = sum_of(columns, [&](std::size_t c) { return row[c] * row[c] * weights[c]; });
      const float weight = 1 / (row_squares[r] + kTiny);
      for (std::size_t c = 0; c < columns; ++c) column_squares[c] += row[c] * row[c] * weight;
    }
  }
  const std::vector<float> of_columns = encode_norms(std::move(column_squares), scales);
  const std::vector<float> of_rows = encode_norms(std::move(row_squares), scales.subspan(columns));
  for (std::size_t r = 0; r < shape.rows; ++r) {
    const std::span<float> row = values.subspan(r * columns, columns);
    const float of_row = of_rows[r];
    for (std::size_t c = 0; c < columns; ++c) row[c] *= of_row * of_columns[c];
  }
}

PACELINE_VECTOR_CLONES
void rescale(TensorShape shape, std::span<const std::byte> scales, std::span<float> values) {
  const std::size_t columns = shape.columns;
  std::vector<float> column_scales(columns);
  for (std::size_t c = 0; c < columns; ++c) column_scales[c] = scale_of(scales[c]);
  for (std::size_t r = 0; r < shape.rows; ++r) {
    const std::span<float> row = values.subspan(r * columns, columns);
    const float row_scale = scale_of(scales[columns + r]);
    for (std::size_t c = 0; c < columns; ++c) row[c] *= row_scale * column_scales[c];
  }
}

}  // namespace paceline::compression
