#include "paceline/base/finite.h"

#include <cmath>
#include <cstddef>
#include <limits>

#include "paceline/base/vector_clones.h"
#include "paceline/kernels/norms.h"

namespace paceline {
namespace {

PACELINE_VECTOR_CLONES
[[gnu::flatten]] float largest_of(const float* values, std::size_t size) {
  return kernels::largest_magnitude(values, size);
}

PACELINE_VECTOR_CLONES
[[gnu::flatten]] double squares_of(const float* values, std::size_t size) {
  return kernels::squares_of(values, size);
}

}  // namespace

bool is_finite(std::span<const float> values) {
  return std::isfinite(largest_of(values.data(), values.size()));
}

double sum_of_squares(std::span<const float> values) {
  const double sum = squares_of(values.data(), values.size());
  return sum > double{std::numeric_limits<float>::max()} ? HUGE_VAL : sum;
}

}  // namespace paceline
