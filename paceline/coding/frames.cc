#include "paceline/coding/frames.h"

#include <cmath>
#include <numbers>

namespace paceline::coding {

Eigen::MatrixXd gaussian(Eigen::Index rows, Eigen::Index columns, Rng& rng) {
  Eigen::MatrixXd out(rows, columns);
  for (double& value : out.reshaped()) {  // Box and Muller 1958. We use one value of each pair.
    const double radius = std::sqrt(-2 * std::log(1 - rng.unit()));
    value = radius * std::cos(2 * std::numbers::pi * rng.unit());
  }
  return out;
}

Eigen::MatrixXd random_frame(Eigen::Index rows, Eigen::Index columns, Rng& rng) {
  const Eigen::HouseholderQR<Eigen::MatrixXd> qr(gaussian(rows, columns, rng));
  const Eigen::VectorXd signs = qr.matrixQR().diagonal().head(columns).cwiseSign();
  return qr.householderQ() * Eigen::MatrixXd::Identity(rows, columns) * signs.asDiagonal();
}

Eigen::MatrixXd harmonic_frame(std::uint32_t size, std::uint32_t independent, double phase) {
  Eigen::MatrixXd frame(size, size);
  const bool is_half = independent % 2 == 0;
  Eigen::Index column = 0;
  for (std::uint32_t twice = is_half ? 1 : 0; twice <= size; twice += 2) {
    const bool is_alone = twice == 0 || twice == size;
    // The alternating column (1, -1, ...) has no phase.
    const double first = twice == size ? 0 : phase;
    const double scale = std::sqrt((is_alone ? 1.0 : 2.0) / size);
    for (std::uint32_t i = 0; i < size; ++i) {
      const double at = std::numbers::pi * twice * (i + first) / size;
      frame(i, column) = scale * std::cos(at);
      if (!is_alone) frame(i, column + 1) = scale * std::sin(at);
    }
    column += is_alone ? 1 : 2;
  }
  return frame;
}

}  // namespace paceline::coding
