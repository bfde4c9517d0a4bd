#pragma once

#include <span>

namespace paceline::coding {

// A term is weight times values. If `values` is shorter than the sum, the rest counts as zeros (the
// padding of a gradient's last component).
template <typename T>
struct Term {
  double weight = 1;
  std::span<const T> values;
};

// Computes out = ((w0 v0 + w1 v1) + w2 v2) + ... elementwise, always in the given order. So the
// same terms give the same bits on every machine. A plain sum (all weights 0 or 1) is computed in
// T. Any other sum is computed in float64, so floats are rounded only once. The function skips
// terms of weight 0 and reads each value once. `out` must not overlap a term.
void weighted_sum(std::span<float> out, std::span<const Term<float>> terms);
void weighted_sum(std::span<double> out, std::span<const Term<double>> terms);

}  // namespace paceline::coding
