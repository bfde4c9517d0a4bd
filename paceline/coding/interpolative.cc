#include "paceline/coding/interpolative.h"

#include <algorithm>
#include <numeric>

#include <Eigen/Dense>

#include "paceline/base/random.h"
#include "paceline/coding/products.h"

namespace paceline::coding {
namespace {

// Relative size of what float32 rounding adds to a gradient and its projection.
constexpr double kRoundingNoise = 2e-7;

// Returns [count, p], with `count` random mixtures of each row's values. The rows of the matrix
// depend on each other as these short columns do.
//
// Long sums in float32 would cause most of the weights' error, so the result is in double
// precision.
Eigen::MatrixXd project_rows(std::span<const float> matrix, const TensorShape& shape,
                             std::size_t count) {
  const auto [p, q] = shape;
  Rng rng = Rng(1).stream("interpolation");
  std::vector<float> mixtures(q * count);
  for (float& value : mixtures) value = static_cast<float>(rng.unit() - 0.5);
  Eigen::MatrixXd projection =
      Eigen::MatrixXd::Zero(static_cast<Eigen::Index>(count), static_cast<Eigen::Index>(p));
  add_product({matrix.data(), p, q}, {mixtures.data(), q, count}, {projection.data(), p, count});
  return projection;
}

// Counts the rows of the triangular factor, without the last ones that hold only rounding noise.
Eigen::Index numerical_rank(const Eigen::MatrixXd& triangle, double norm) {
  const double noise = kRoundingNoise * norm;
  Eigen::Index rank = std::min(triangle.rows(), triangle.cols());
  for (double left_out = 0; rank > 0; --rank) {
    left_out += triangle.row(rank - 1).tail(triangle.cols() - rank + 1).squaredNorm();
    if (left_out > noise * noise) break;
  }
  return rank;
}

}  // namespace

std::optional<Interpolation> interpolate(std::span<const float> matrix, const TensorShape& shape,
                                         std::uint32_t max_rank) {
  // Spare mixtures damp the rounding errors of the weights. They cost time, but are not sent.
  const std::size_t spare = std::max(32U, max_rank / 2);
  const Eigen::MatrixXd projection = project_rows(matrix, shape, max_rank + spare);
  if (!projection.allFinite()) return std::nullopt;
  const Eigen::ColPivHouseholderQR<Eigen::MatrixXd> qr(projection);
  const Eigen::MatrixXd& triangle = qr.matrixR();
  const auto rank = std::min<Eigen::Index>(max_rank, numerical_rank(triangle, projection.norm()));
  if (rank == 0) return Interpolation{};
  Eigen::MatrixXd weights = triangle.topRows(rank).transpose();
  triangle.topLeftCorner(rank, rank)
      .transpose()
      .triangularView<Eigen::Lower>()
      .solveInPlace<Eigen::OnTheRight>(weights);

  // `weights` is in the order of the pivots, and the result is in the order of the rows.
  const auto row_of = [&](Eigen::Index pivot) {
    return static_cast<std::uint32_t>(qr.colsPermutation().indices()[pivot]);
  };
  std::vector<Eigen::Index> pivots(shape.rows);
  std::iota(pivots.begin(), pivots.end(), 0);
  const std::span chosen(pivots.begin(), pivots.begin() + rank);
  const std::span others(pivots.begin() + rank, pivots.end());
  std::ranges::sort(chosen, {}, row_of);
  std::ranges::sort(others, {}, row_of);
  Interpolation result;
  for (const Eigen::Index pivot : chosen) result.rows.push_back(row_of(pivot));
  for (const Eigen::Index other : others) {
    for (const Eigen::Index pivot : chosen)
      result.weights.push_back(static_cast<float>(weights(other, pivot)));
  }
  return result;
}

}  // namespace paceline::coding
