#pragma once

#include <cstdint>
#include <span>

#include <Eigen/Dense>

#include "paceline/algo/coding/mixing.h"
#include "paceline/algo/coding/ranks.h"
#include "paceline/base/random.h"

namespace paceline::coding {

// This file makes low-rank sketches of a layer's gradient G [p, q], row-major. A sketch is linear
// in G: the sketches of parts add up to the sketch of their sum. So any gradient code can carry it.

template <typename T>
using Gradient =
    Eigen::Map<const Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>>;

// Writes into `out` the numbers that `to` has and `from` lacks (all of them if `from` is {}). So
// raising the ranks resends nothing, and at c = q or r = p everything has been sent once. Requires
// from <= to <= the shape. The size of `out` is the difference of their sketch_size(). The cost is
// 2 p q (added columns + added rows), plus the mixing.
template <typename T>
void sketch(const Mixing<T>& mixing, Gradient<T> gradient, Ranks from, Ranks to, std::span<T> out);

// Holds the received part of M, in float64.
class Hook {
 public:
  Hook(Eigen::Index p, Eigen::Index q) : left_(p, 0), top_(0, q) {}

  Ranks ranks() const {
    return {static_cast<std::uint32_t>(left_.cols()), static_cast<std::uint32_t>(top_.rows())};
  }
  // `numbers` is the output of sketch() from ranks() to `to`.
  template <typename T>
  void extend(Ranks to, std::span<const T> numbers);

  const Eigen::MatrixXd& left() const { return left_; }  // [p, c]: the first columns of M
  const Eigen::MatrixXd& top() const { return top_; }    // [r, q - c]: the rest of its first rows

 private:
  Eigen::MatrixXd left_;
  Eigen::MatrixXd top_;
};

// Stores a matrix as left [p, k] times right [k, q]. `left` has orthonormal columns.
struct Factors {
  Eigen::MatrixXd left;
  Eigen::MatrixXd right;
  double norm() const { return right.norm(); }  // Frobenius
};

// Rebuilds M from a Hook if the rank of M is at most c. With Q = orth(left), it finds the X for
// which Q X has the first rows of M (least squares in float64; Tropp et al. 2017). `noise` is the
// relative error of the received numbers. The function ignores directions below the noise.
Factors rebuild(const Hook& hook, double noise);
// Turns factors of M into factors of G.
Factors unmix(const Mixing<double>& mixing, const Factors& mixed);
// Returns the i-th largest singular value of a rebuilt matrix divided by the largest, or 0 if the
// matrix has fewer. i counts from 1.
double spectrum_ratio(const Factors& factors, Eigen::Index i);

// Probes verify a rebuilt matrix. They are the scalars x_i^T G y_i, where x_i and y_i are Gaussian
// and independent of the sketch.
template <typename T>
class Probes {
 public:
  static constexpr std::uint32_t kCount = 8;
  Probes(std::uint32_t rows, std::uint32_t columns, const Rng& rng);

  void of(Gradient<T> gradient, std::span<T> out) const;  // kCount numbers; cost: 2 p q kCount
  // Estimates |G - factors|_F / |factors|_F from the sum's probes. The square of the estimate is
  // unbiased, and 0 / 0 is 0. Eight probes report under a tenth of the true error once in 8,000
  // times. We have never seen them report under a hundredth.
  double error_of(const Factors& factors, std::span<const T> probes) const;

 private:
  Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic> left_;   // [p, kCount]
  Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic> right_;  // [q, kCount]
};

extern template class Probes<float>;
extern template class Probes<double>;

}  // namespace paceline::coding
