#pragma once

#include <cstdint>

#include <Eigen/Dense>

#include "paceline/base/random.h"

namespace paceline::coding {

// Random orthogonal matrices on both sides of a layer's gradient G [p, q]: what is sketched is
// M = P^T G Q. The first `depth` columns of each are uniformly distributed (Haar), the others
// complete them; neither is ever formed: both are products of `depth` reflections, so that mixing k
// columns costs O((p + q) depth k). Nested: the first columns do not depend on how many are taken.
// Not Hadamard: on sparse gradients, of dead units, that fails (75 % of rank 2).
// Drawn afresh for each layer and step from the job's seed, independent of the data: who knew the
// seed could choose a gradient that is recovered wrongly.
template <typename T>
class Mixing {
 public:
  using Matrix = Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic>;

  // depth: of each side, at most its size; 0 leaves that side as it is.
  Mixing(std::uint32_t rows, std::uint32_t columns, std::uint32_t depth, const Rng& rng);

  Eigen::Index rows() const { return left_.rows(); }
  Eigen::Index columns() const { return right_.rows(); }

  Matrix left_columns(Eigen::Index from, Eigen::Index to) const;   // of P: [p, to - from]
  Matrix right_columns(Eigen::Index from, Eigen::Index to) const;  // of Q: [q, to - from]
  Matrix mix_left(Matrix factor) const;                            // P^T factor, [p, k]
  Matrix unmix_left(Matrix factor) const;                          // P factor
  Matrix mix_right(Matrix factor) const;                           // factor Q, [k, q]
  Matrix unmix_right(Matrix factor) const;                         // factor Q^T

  // Equal where the matrices are; travels with what was sketched.
  std::uint64_t hash() const { return hash_; }

 private:
  using Vector = Eigen::Matrix<T, Eigen::Dynamic, 1>;
  Matrix left_;  // reflectors below the diagonal
  Vector left_factors_;
  Matrix right_;
  Vector right_factors_;
  std::uint64_t hash_ = 0;
};

extern template class Mixing<float>;
extern template class Mixing<double>;

}  // namespace paceline::coding
