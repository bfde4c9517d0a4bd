#include "paceline/algo/compression/matrix_scales.h"

#include <vector>

#include "paceline/algo/compression/bits.h"
#include "paceline/base/vector_clones.h"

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
