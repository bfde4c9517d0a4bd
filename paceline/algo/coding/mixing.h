#pragma once

#include <cstdint>

#include <Eigen/Dense>

#include "paceline/base/random.h"

namespace paceline::coding {

// Multiplies a layer's gradient G [p, q] by random orthogonal matrices on both sides. The sketch is
// taken of M = P^T G Q. The first `depth` columns of P and Q are uniformly distributed (Haar), and
// the others complete the basis. We never form P or Q. Both are products of `depth` reflections, so
// mixing k columns costs O((p + q) depth k). The first columns do not depend on how many are taken.
// We do not use Hadamard matrices: they fail on the sparse gradients of dead units (75 % at
// rank 2).
// Each layer and step draws a new mixing from the job's seed, independently of the data. Someone
// who knows the seed could choose a gradient that is recovered wrongly.
template <typename T>
class Mixing {
 public:
  using Matrix = Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic>;

  // Each side limits `depth` to its own size. A depth of 0 mixes nothing.
  Mixing(std::uint32_t rows, std::uint32_t columns, std::uint32_t depth, const Rng& rng);

  Eigen::Index rows() const { return left_.rows(); }
  Eigen::Index columns() const { return right_.rows(); }

  Matrix left_columns(Eigen::Index from, Eigen::Index to) const;   // of P: [p, to - from]
  Matrix right_columns(Eigen::Index from, Eigen::Index to) const;  // of Q: [q, to - from]
  Matrix mix_left(Matrix factor) const;                            // P^T factor, [p, k]
  Matrix unmix_left(Matrix factor) const;                          // P factor
  Matrix mix_right(Matrix factor) const;                           // factor Q, [k, q]
  Matrix unmix_right(Matrix factor) const;                         // factor Q^T

  // Equal mixings have equal hashes. The worker sends the hash with its sketch.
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
