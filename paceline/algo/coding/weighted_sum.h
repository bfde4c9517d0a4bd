#pragma once

#include <span>

namespace paceline::coding {

// One term: weight times values. values may be shorter than the sum: zeros follow (the padding of
// a gradient's last component).
template <typename T>
struct Term {
  double weight = 1;
  std::span<const T> values;
};

// out <- ((w0 v0 + w1 v1) + w2 v2) + ..., elementwise, always in the order given: the same terms
// give the same bits on every machine. A plain sum, of weights 0 and 1, is made in T, as anybody
// would; any other in float64, so that floats are rounded once, however many terms there are. Terms
// of weight 0 are skipped. Each value is read once. out overlaps no term.
void weighted_sum(std::span<float> out, std::span<const Term<float>> terms);
void weighted_sum(std::span<double> out, std::span<const Term<double>> terms);

}  // namespace paceline::coding
