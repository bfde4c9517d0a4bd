#pragma once

#include <Eigen/Dense>

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Cyclic repetition (Tandon et al. 2017): as many partitions as workers, each worker computes s + 1
// neighbouring ones and sends one combination of them. Its rows lie in the kernel of a random s x n
// matrix whose rows sum to zero; any n - s of them are a basis of it, and it contains (1, ..., 1).
Made make_crc(Options& options, std::uint32_t workers, std::uint64_t seed);

// B [n, n], row i supported on i, i + 1, ... i + s (mod n), B[i, i] = 1, B H^T = 0. H: [s, n], its
// rows sum to zero. Not finite where H is singular.
Eigen::MatrixXd crc_matrix(const Eigen::MatrixXd& kernel_of);

}  // namespace paceline::coding
