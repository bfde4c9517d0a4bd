#pragma once

#include <Eigen/Dense>

#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

// Makes a cyclic repetition code (Tandon et al. 2017) with as many partitions as workers. Each
// worker computes s + 1 neighbouring partitions and sends one combination of them. The code's rows
// lie in the kernel of a random s x n matrix whose rows sum to zero. Any n - s of the code's rows
// are a basis of that kernel, and the kernel contains (1, ..., 1).
Made make_crc(Options& options, std::uint32_t workers, std::uint64_t seed);

// Returns B [n, n] with B[i, i] = 1 and B H^T = 0. Row i is supported on i, i + 1, ... i + s
// (mod n). H is `kernel_of` [s, n], whose rows sum to zero. B is not finite if H is singular.
Eigen::MatrixXd crc_matrix(const Eigen::MatrixXd& kernel_of);

}  // namespace paceline::coding
