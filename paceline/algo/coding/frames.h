#pragma once

#include <cstdint>

#include <Eigen/Dense>

#include "paceline/base/random.h"

namespace paceline::coding {

// Gaussian entries of mean 0 and variance 1.
Eigen::MatrixXd gaussian(Eigen::Index rows, Eigen::Index columns, Rng& rng);

// Orthonormal columns, uniformly distributed.
Eigen::MatrixXd random_frame(Eigen::Index rows, Eigen::Index columns, Rng& rng);

// [size, size], orthogonal: sines and cosines of rising frequency, of half frequencies if
// `independent` is even, so that any `independent` rows of the first `independent` columns are
// linearly independent: a trigonometric polynomial of that many terms has fewer zeros. phase: of
// the first row, in rows.
Eigen::MatrixXd harmonic_frame(std::uint32_t size, std::uint32_t independent, double phase = 0);

}  // namespace paceline::coding
