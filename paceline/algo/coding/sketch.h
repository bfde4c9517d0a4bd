#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include <Eigen/Dense>

#include "paceline/algo/coding/mixing.h"
#include "paceline/algo/coding/ranks.h"
#include "paceline/base/random.h"

namespace paceline::coding {

// Low-rank sketches of a layer's gradient G [p, q], row-major. All is linear in G:
// sketches of parts add up to the sketch of their sum, so that any gradient code can carry them.

template <typename T>
using Gradient =
    Eigen::Map<const Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>>;

// out <- the numbers of `to` that are not among those of `from` ({}: all of them): raising the
// ranks resends nothing, and at c = q or r = p everything has been sent once. from <= to <= the
// shape. out: the difference of their sketch_size(). Cost: 2 p q (columns + rows more) and the
// mixing.
template <typename T>
void sketch(const Mixing<T>& mixing, Gradient<T> gradient, Ranks from, Ranks to, std::span<T> out);

// What has been received of M, in float64.
class Hook {
 public:
  Hook(Eigen::Index p, Eigen::Index q) : left_(p, 0), top_(0, q) {}

  Ranks ranks() const {
    return {static_cast<std::uint32_t>(left_.cols()), static_cast<std::uint32_t>(top_.rows())};
  }
  // numbers: those that sketch() made from ranks() to `to`.
  template <typename T>
  void extend(Ranks to, std::span<const T> numbers);

  const Eigen::MatrixXd& left() const { return left_; }  // [p, c]: the first columns of M
  const Eigen::MatrixXd& top() const { return top_; }    // [r, q - c]: the rest of its first rows

 private:
  Eigen::MatrixXd left_;
  Eigen::MatrixXd top_;
};

// A matrix as a product: left [p, k] times right [k, q]; left has orthonormal columns.
struct Factors {
  Eigen::MatrixXd left;
  Eigen::MatrixXd right;
  double norm() const { return right.norm(); }  // Frobenius
};

// What a Hook says of M, if its rank is at most c: with Q = orth(left), the X that Q X has M's
// first rows (least squares in float64; Tropp et al. 2017). noise: relative error of the numbers
// received; directions below it are none.
Factors rebuild(const Hook& hook, double noise);
// The same for G.
Factors unmix(const Mixing<double>& mixing, const Factors& mixed);
// The i-th largest singular value of a rebuilt matrix over its largest; i from 1. 0 if it has
// fewer.
double spectrum_ratio(const Factors& factors, Eigen::Index i);

// The certificate: scalars x_i^T G y_i, x_i and y_i Gaussian and independent of the sketch.
template <typename T>
class Probes {
 public:
  static constexpr std::uint32_t kCount = 8;
  Probes(std::uint32_t rows, std::uint32_t columns, const Rng& rng);

  void of(Gradient<T> gradient, std::span<T> out) const;  // kCount numbers; 2 p q kCount
  // An unbiased estimate, in square, of |G - factors|_F over |factors|_F, from the sum's probes.
  // 0 / 0 is 0. Eight probes miss a tenth of the error once in 8,000 times, a hundredth never seen.
  double error_of(const Factors& factors, std::span<const T> probes) const;

 private:
  Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic> left_;   // [p, kCount]
  Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic> right_;  // [q, kCount]
};

extern template class Probes<float>;
extern template class Probes<double>;

}  // namespace paceline::coding
