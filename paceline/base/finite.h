#pragma once

#include <span>

namespace paceline {

// Returns true if no number is infinite or NaN. It runs as fast as memory can be read.
bool is_finite(std::span<const float> values);

// Returns the square of the Euclidean norm. It is not finite if a number is not, or if no float
// could hold it.
double sum_of_squares(std::span<const float> values);

}  // namespace paceline
