#pragma once

#include <Eigen/Dense>

#include "paceline/coding/registry.h"

// The registry makes the linear codes with these functions. Each code has its own source file.
namespace paceline::coding {

// Gives each worker d partitions of its own, so all workers must answer. This is the baseline for
// the other codes. With n / (s + 1) workers and d = s + 1, it computes the same sums in the same
// order as frc:s with n workers.
Made make_uncoded(Options& options, std::uint32_t workers, std::uint64_t seed);

// Makes the default code (after Kadhe, Koyluoglu and Ramchandran 2020). Each group has at least d
// workers, and they all compute the group's d partitions. So they all know the group's sum. A small
// MDS code of d places protects its m = d - s components: any m places suffice. If d does not
// divide n, some groups are larger, and each extra worker repeats another worker's place. So the
// conditioning is never worse than with s of d workers missing, for any n and any missing workers.
// With m = 1 a payload is the plain sum and the decoder uses one survivor of each group. The result
// then has the same bits whichever workers answered.
Made make_grouped(Options& options, std::uint32_t workers, std::uint64_t seed);
// The same code under the name `spec`. The numbers must have passed check_load().
Made grouped_code(std::string spec, std::uint32_t workers, std::uint32_t stragglers,
                  std::uint32_t load);

// Makes a fractional repetition code (Tandon et al. 2017) with n / (s + 1) groups of s + 1 workers.
// A group has s + 1 partitions. Each of its workers computes them all and sends their plain sum, in
// partition order. The decoder only adds the payloads of each group's lowest survivor, so the
// result has the same bits whichever workers answered. More than s workers may be missing, as long
// as every group has a survivor. This is the grouped code with m = 1 and equal groups.
Made make_frc(Options& options, std::uint32_t workers, std::uint64_t seed);
// The same code with given groups, of any sizes and loads. make_run_code() describes `assignment`.
Made repetition_code(std::string spec, const std::vector<std::vector<std::uint32_t>>& assignment);

// Makes a cyclic repetition code (Tandon et al. 2017) with as many partitions as workers. Each
// worker computes s + 1 neighbouring partitions and sends one combination of them. The code's rows
// lie in the kernel of a random s x n matrix whose rows sum to zero. Any n - s of the code's rows
// are a basis of that kernel, and the kernel contains (1, ..., 1).
Made make_crc(Options& options, std::uint32_t workers, std::uint64_t seed);

// Returns B [n, n] with B[i, i] = 1 and B H^T = 0. Row i is supported on i, i + 1, ... i + s
// (mod n). H is `kernel_of` [s, n], whose rows sum to zero. B is not finite if H is singular.
Eigen::MatrixXd crc_matrix(const Eigen::MatrixXd& kernel_of);

// Makes a cyclic MDS code (Raviv et al. 2017). It takes a cyclic code that contains (1, ..., 1),
// and uses one codeword of weight s + 1 and its shifts. Nothing is random. The coefficients are
// real only for odd n - s. Complex ones would double the payload, so an even n - s is an error.
Made make_cyclic_mds(Options& options, std::uint32_t workers, std::uint64_t seed);

// Makes the code of Ye and Abbe 2018, with as many partitions as workers. Each worker computes d
// neighbouring partitions and sends 1/m of a gradient, where m = d - s. No linear code can send
// less (their theorem 1).
Made make_ye_abbe(Options& options, std::uint32_t workers, std::uint64_t seed);

// Makes a code with heterogeneity-aware assignment (Wang et al. 2019). Each worker holds a share of
// the k partitions in proportion to its speed, so all workers that do not straggle finish together.
// The partitions lie around a circle, and d workers hold each one. Any s workers may be missing,
// and m = d - s as on any placement. A very slow worker may hold nothing.
Made make_heterogeneous(Options& options, std::uint32_t workers, std::uint64_t seed);

// Splits `total` in proportion to `speeds` (> 0), and gives no worker more than `max_load`. Ties go
// to the lower id. `total` is at most max_load * speeds.size().
std::vector<std::uint32_t> proportional(const std::vector<double>& speeds, std::uint32_t total,
                                        std::uint32_t max_load);

// Makes an approximate code: any n - s workers give an estimate of the sum, for any d. Each worker
// sends the plain sum of its d partitions.
//   placement=groups (default) works like `grouped` with m = 1. The decoder omits a group that has
//     no survivor and scales up the others. This is unbiased if failures do not depend on the data.
//   placement=cyclic uses the weights that come nearest to counting each partition once (least
//     squares; Raviv et al. 2017, Charles and Papailiopoulos 2018).
// Fewer than n - s workers are enough if they give the exact sum. With groups, that needs one
// worker of each group. With cyclic placement, it needs every g-th worker, where g = gcd(n, d).
Made make_approximate(Options& options, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
