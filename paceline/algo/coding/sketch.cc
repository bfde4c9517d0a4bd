#include "paceline/algo/coding/sketch.h"

#include <cmath>
#include <utility>

#include "paceline/algo/coding/frames.h"
#include "paceline/base/check.h"

namespace paceline::coding {
namespace {

template <typename T>
using Matrix = Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic>;

// `columns` [p, .] is G times the new columns of Q. `rows` is (the new columns of P)^T times G.
template <typename T>
void lay_out(const Mixing<T>& mixing, Matrix<T> columns, Matrix<T> rows, Ranks from, Ranks to,
             std::span<T> out) {
  const Eigen::Index below = mixing.rows() - from.rows;
  const Eigen::Index right = mixing.columns() - to.columns;
  const auto first = below * (to.columns - from.columns);
  PACELINE_CHECK(out.size() == static_cast<std::size_t>(first + right * (to.rows - from.rows)),
                 "room for what the ranks add");
  if (columns.cols() > 0) {
    const Matrix<T> mixed = mixing.mix_left(std::move(columns));
    Eigen::Map<Matrix<T>>(out.data(), below, mixed.cols()) = mixed.bottomRows(below);
  }
  if (rows.rows() > 0) {
    const Matrix<T> mixed = mixing.mix_right(std::move(rows));
    Eigen::Map<Matrix<T>>(out.data() + first, mixed.rows(), right) = mixed.rightCols(right);
  }
}

}  // namespace

template <typename T>
void sketch(const Mixing<T>& mixing, Gradient<T> gradient, Ranks from, Ranks to, std::span<T> out) {
  lay_out<T>(mixing, gradient * mixing.right_columns(from.columns, to.columns),
             mixing.left_columns(from.rows, to.rows).transpose() * gradient, from, to, out);
}

template <typename T>
void Hook::extend(Ranks to, std::span<const T> numbers) {
  const Ranks from = ranks();
  const Eigen::Index p = left_.rows();
  const Eigen::Index q = left_.cols() + top_.cols();
  const Eigen::Index more = to.columns - from.columns;
  const Eigen::Index below = p - from.rows;
  const Eigen::Map<const Matrix<T>> columns(numbers.data(), below, more);
  const Eigen::Map<const Matrix<T>> rows(numbers.data() + columns.size(), to.rows - from.rows,
                                         q - to.columns);
  PACELINE_CHECK(numbers.size() == static_cast<std::size_t>(columns.size() + rows.size()),
                 "the numbers that the ranks add");
  left_.conservativeResize(Eigen::NoChange, to.columns);
  left_.topRightCorner(from.rows, more) = top_.leftCols(more);
  left_.bottomRightCorner(below, more) = columns.template cast<double>();
  Eigen::MatrixXd top(to.rows, q - to.columns);
  top.topRows(from.rows) = top_.rightCols(q - to.columns);
  top.bottomRows(to.rows - from.rows) = rows.template cast<double>();
  top_ = std::move(top);
}

Factors rebuild(const Hook& hook, double noise) {
  const Eigen::MatrixXd& left = hook.left();
  const Eigen::MatrixXd& top = hook.top();
  const Eigen::Index p = left.rows();
  const Eigen::Index q = left.cols() + top.cols();
  if (top.rows() == p || top.cols() == 0) {  // All of M has arrived.
    Eigen::MatrixXd all(p, q);
    all.leftCols(left.cols()) = left;
    if (top.cols() > 0) all.rightCols(top.cols()) = top;
    if (p <= q) return {Eigen::MatrixXd::Identity(p, p), all};
    const Eigen::HouseholderQR<Eigen::MatrixXd> qr(all);
    const Eigen::MatrixXd basis = qr.householderQ() * Eigen::MatrixXd::Identity(p, q);
    return {basis, basis.transpose() * all};
  }
  Eigen::ColPivHouseholderQR<Eigen::MatrixXd> qr(left);
  qr.setThreshold(noise);
  const Eigen::Index rank = qr.rank();
  const Eigen::MatrixXd basis = qr.householderQ() * Eigen::MatrixXd::Identity(p, rank);
  Eigen::MatrixXd rows(top.rows(), q);
  rows.leftCols(left.cols()) = left.topRows(top.rows());
  rows.rightCols(top.cols()) = top;
  if (rank == 0) return {basis, Eigen::MatrixXd::Zero(0, q)};
  return {basis, basis.topRows(top.rows()).colPivHouseholderQr().solve(rows)};
}

Factors unmix(const Mixing<double>& mixing, const Factors& mixed) {
  return {mixing.unmix_left(mixed.left), mixing.unmix_right(mixed.right)};
}

double spectrum_ratio(const Factors& factors, Eigen::Index i) {
  if (i > factors.right.rows()) return 0;
  // The diagonal of a pivoted R follows the singular values within a small factor.
  const Eigen::ColPivHouseholderQR<Eigen::MatrixXd> qr(factors.right.transpose());
  const double largest = std::abs(qr.matrixR()(0, 0));
  if (!(largest > 0)) return 0;
  return std::abs(qr.matrixR()(i - 1, i - 1)) / largest;
}

template <typename T>
Probes<T>::Probes(std::uint32_t rows, std::uint32_t columns, const Rng& rng) {
  Rng left = rng.stream("probes left");
  Rng right = rng.stream("probes right");
  left_ = gaussian(rows, kCount, left).template cast<T>();
  right_ = gaussian(columns, kCount, right).template cast<T>();
}

template <typename T>
void Probes<T>::of(Gradient<T> gradient, std::span<T> out) const {
  const Matrix<T> right = gradient * right_;  // [p, kCount]
  Eigen::Map<Eigen::Matrix<T, 1, Eigen::Dynamic>>(out.data(), kCount) =
      left_.cwiseProduct(right).colwise().sum();
}

template <typename T>
double Probes<T>::error_of(const Factors& factors, std::span<const T> probes) const {
  const Eigen::MatrixXd left = left_.transpose().template cast<double>() * factors.left;
  const Eigen::MatrixXd right = factors.right * right_.template cast<double>();
  double squares = 0;
  for (Eigen::Index i = 0; i < kCount; ++i) {
    const double rebuilt = left.row(i).dot(right.col(i));
    squares += std::pow(static_cast<double>(probes[static_cast<std::size_t>(i)]) - rebuilt, 2);
  }
  const double error = std::sqrt(squares / kCount);
  return error == 0 ? 0 : error / factors.norm();
}

template void sketch(const Mixing<float>&, Gradient<float>, Ranks, Ranks, std::span<float>);
template void sketch(const Mixing<double>&, Gradient<double>, Ranks, Ranks, std::span<double>);
template void Hook::extend(Ranks, std::span<const float>);
template void Hook::extend(Ranks, std::span<const double>);
template class Probes<float>;
template class Probes<double>;

}  // namespace paceline::coding
