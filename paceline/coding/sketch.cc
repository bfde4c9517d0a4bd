#include "paceline/coding/sketch.h"

#include <cmath>

#include <Eigen/Dense>

#include "paceline/coding/frames.h"
#include "paceline/coding/products.h"

namespace paceline::coding {
namespace {

// Eigen stores columns, so this transposes a row-major [count, length].
Eigen::MatrixXd columns_at(const float* values, std::size_t length, std::size_t count) {
  return Eigen::MatrixXf::Map(values, static_cast<Eigen::Index>(length),
                              static_cast<Eigen::Index>(count))
      .cast<double>();
}

MatrixView<const float> transpose_of(const Eigen::MatrixXf& matrix) {
  return {matrix.data(), static_cast<std::size_t>(matrix.cols()),
          static_cast<std::size_t>(matrix.rows())};
}

}  // namespace

// An exact sum does not depend on A and B. So later gradients do not either, and one draw serves
// all steps. The scale gives Y and W the magnitude of G, because a code mixes their rounding
// errors.
void LayerSketch::draw() {
  if (!left_.empty()) return;
  Rng rng = Rng(seed_).stream("sketch");
  const auto mixtures = [&](std::uint64_t length, std::uint64_t count, std::uint64_t fixed) {
    Eigen::MatrixXd drawn =
        gaussian(static_cast<Eigen::Index>(length), static_cast<Eigen::Index>(count), rng) /
        std::sqrt(length);
    drawn.topRows(fixed).setIdentity();
    return std::vector<float>(drawn.data(), drawn.data() + drawn.size());
  };
  right_ = mixtures(shape_.q, shape_.columns, shape_.omitted());
  left_ = mixtures(shape_.p, shape_.rows, 0);
}

// The sketch holds the columns of Y, and then the rows of W. Each product reads G row by row.
std::vector<float> LayerSketch::of(std::span<const float> gradient) {
  draw();
  const auto [p, q, columns, rows] = shape_;
  const std::size_t omitted = shape_.omitted();
  std::vector<float> sketch(size());
  const MatrixView<const float> a{right_.data(), columns, q};
  const MatrixView<const float> b{left_.data(), rows, p};
  const MatrixView<float> y{sketch.data(), columns, p};
  const MatrixView<float> w{&sketch[columns * p], rows, q - omitted};
  if (is_wide_) {
    add_product(a, {gradient.data(), q, p}, y);
    add_product({&gradient[omitted * p], q - omitted, p}, b.transposed(), w.transposed());
  } else {
    add_product({gradient.data(), p, q}, a.transposed(), y.transposed());
    add_product(b, {&gradient[omitted], p, q - omitted, q}, w);
  }
  return sketch;
}

bool LayerSketch::rebuild(std::span<const float> sketch, double tolerance, std::span<float> sum) {
  using Eigen::MatrixXd;
  draw();
  const auto [p, q, columns, rows] = shape_;
  const std::size_t sent = q - shape_.omitted();
  const MatrixXd y = columns_at(sketch.data(), p, columns);
  const MatrixXd core = columns_at(left_.data(), p, rows).transpose() * y;
  MatrixXd w(rows, q);
  w.rightCols(sent) = columns_at(&sketch[columns * p], sent, rows).transpose();
  if (sent < q) {  // B Y = W A, and A begins with the identity.
    w.leftCols(columns) =
        core - w.rightCols(sent) * columns_at(right_.data(), q, columns).bottomRows(sent);
  }
  Eigen::ColPivHouseholderQR<MatrixXd> qr(core);
  const Eigen::Index rank = qr.setThreshold(1e-10).rank();
  if (rank == 0) return w.isZero(0);
  MatrixXd left = MatrixXd(y * qr.colsPermutation()).leftCols(rank);
  qr.matrixR()
      .topLeftCorner(rank, rank)
      .triangularView<Eigen::Upper>()
      .solveInPlace<Eigen::OnTheRight>(left);
  w = MatrixXd(qr.householderQ()).transpose() * w;
  // The spare rows are random mixtures of what Y lacks. `left` amplifies that part.
  if (const Eigen::Index spare = w.rows() - rank; spare > 0) {
    const double missed = w.bottomRows(spare).squaredNorm() / static_cast<double>(spare);
    const double error = missed * (1 + left.squaredNorm() / static_cast<double>(p));
    if (!(error * static_cast<double>(rows) <= tolerance * tolerance * w.squaredNorm()))
      return false;
  }
  Eigen::MatrixXf first = left.cast<float>();
  Eigen::MatrixXf second = w.topRows(rank).transpose().cast<float>();
  if (is_wide_) first.swap(second);
  first.transposeInPlace();
  add_product(transpose_of(first), transpose_of(second),
              {sum.data(), is_wide_ ? q : p, is_wide_ ? p : q});
  return true;
}

}  // namespace paceline::coding
