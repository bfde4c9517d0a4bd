#include "paceline/algo/coding/mixing.h"

#include <algorithm>

#include "paceline/algo/coding/frames.h"

namespace paceline::coding {
namespace {

template <typename T>
auto product(const Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic>& reflectors,
             const Eigen::Matrix<T, Eigen::Dynamic, 1>& factors) {
  return Eigen::householderSequence(reflectors, factors);
}

template <typename T>
Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic> columns_of(
    const Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic>& reflectors,
    const Eigen::Matrix<T, Eigen::Dynamic, 1>& factors, Eigen::Index from, Eigen::Index to) {
  Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic> columns =
      Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic>::Zero(reflectors.rows(), to - from);
  for (Eigen::Index i = from; i < to; ++i) columns(i, i - from) = 1;
  columns.applyOnTheLeft(product<T>(reflectors, factors));
  return columns;
}

}  // namespace

template <typename T>
Mixing<T>::Mixing(std::uint32_t rows, std::uint32_t columns, std::uint32_t depth, const Rng& rng) {
  const auto draw = [&](const char* side, std::uint32_t size, Matrix& reflectors, Vector& factors) {
    Rng of_side = rng.stream(side);
    hash_ = (hash_ ^ Rng(of_side).next() ^ (std::uint64_t{size} << 32U) ^ depth) * 0x100000001b3U;
    // We always draw in float64, so that float32 and float64 get the same mixing.
    const Eigen::HouseholderQR<Eigen::MatrixXd> qr(gaussian(size, std::min(size, depth), of_side));
    reflectors = qr.matrixQR().template cast<T>();
    factors = qr.hCoeffs().template cast<T>();
  };
  draw("left", rows, left_, left_factors_);
  draw("right", columns, right_, right_factors_);
}

template <typename T>
auto Mixing<T>::left_columns(Eigen::Index from, Eigen::Index to) const -> Matrix {
  return columns_of<T>(left_, left_factors_, from, to);
}

template <typename T>
auto Mixing<T>::right_columns(Eigen::Index from, Eigen::Index to) const -> Matrix {
  return columns_of<T>(right_, right_factors_, from, to);
}

template <typename T>
auto Mixing<T>::mix_left(Matrix factor) const -> Matrix {
  factor.applyOnTheLeft(product<T>(left_, left_factors_).transpose());
  return factor;
}

template <typename T>
auto Mixing<T>::unmix_left(Matrix factor) const -> Matrix {
  factor.applyOnTheLeft(product<T>(left_, left_factors_));
  return factor;
}

template <typename T>
auto Mixing<T>::mix_right(Matrix factor) const -> Matrix {
  factor.applyOnTheRight(product<T>(right_, right_factors_));
  return factor;
}

template <typename T>
auto Mixing<T>::unmix_right(Matrix factor) const -> Matrix {
  factor.applyOnTheRight(product<T>(right_, right_factors_).transpose());
  return factor;
}

template class Mixing<float>;
template class Mixing<double>;

}  // namespace paceline::coding
