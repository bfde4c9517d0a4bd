#pragma once

#include <cstdint>

#include <Eigen/Dense>

#include "paceline/base/random.h"

namespace paceline::coding {

// Returns a matrix of Gaussian entries with mean 0 and variance 1.
Eigen::MatrixXd gaussian(Eigen::Index rows, Eigen::Index columns, Rng& rng);

// Returns a uniformly distributed matrix with orthonormal columns.
Eigen::MatrixXd random_frame(Eigen::Index rows, Eigen::Index columns, Rng& rng);

// Returns an orthogonal [size, size] matrix of sines and cosines of rising frequency. It uses half
// frequencies if `independent` is even. Any `independent` rows of the first `independent` columns
// are linearly independent, because a trigonometric polynomial has fewer zeros than terms. `phase`
// is the phase of the first row, measured in rows.
Eigen::MatrixXd harmonic_frame(std::uint32_t size, std::uint32_t independent, double phase = 0);

}  // namespace paceline::coding
