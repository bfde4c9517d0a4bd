#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/frames.h"
#include "paceline/coding/linear_code.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
namespace {

// Random kernels have heavy tails: a second draw can change the worst case a hundredfold. So we
// make many draws when they are cheap.
std::uint32_t draws_for(std::uint32_t workers) {
  return workers <= 24 ? 128 : workers <= 64 ? 32 : workers <= 128 ? 8 : 1;
}

// Returns null if the draw is singular.
std::unique_ptr<LinearCode> draw_crc(std::uint32_t workers, std::uint32_t stragglers, Rng rng) {
  Eigen::MatrixXd kernel_of = gaussian(stragglers, workers, rng);
  // Subtracting the mean is better than correcting only one column.
  kernel_of.colwise() -= kernel_of.rowwise().mean();
  Eigen::MatrixXd matrix = crc_matrix(kernel_of);
  if (!matrix.allFinite()) return nullptr;
  matrix.rowwise().normalize();  // This keeps payloads similar in size. Decoding undoes it.
  const auto assignment = cyclic_assignment(workers, stragglers + 1);
  std::vector<std::vector<double>> encoding(workers);
  for (std::uint32_t w = 0; w < workers; ++w) {
    for (const std::uint32_t p : assignment[w]) encoding[w].push_back(matrix(w, p));
  }
  return std::make_unique<LinearCode>(cat("crc:s=", stragglers),
                                      CodeShape{workers, workers, stragglers, stragglers + 1, 1},
                                      assignment, std::move(encoding), dual_of(matrix, 1));
}

}  // namespace

Eigen::MatrixXd crc_matrix(const Eigen::MatrixXd& kernel_of) {
  const Eigen::Index n = kernel_of.cols();
  const Eigen::Index s = kernel_of.rows();
  Eigen::MatrixXd out = Eigen::MatrixXd::Zero(n, n);
  Eigen::MatrixXd system(s, s);
  for (Eigen::Index i = 0; i < n; ++i) {
    out(i, i) = 1;
    if (s == 0) continue;
    for (Eigen::Index u = 0; u < s; ++u) system.col(u) = kernel_of.col((i + u + 1) % n);
    const Eigen::VectorXd rest = system.partialPivLu().solve(-kernel_of.col(i));
    for (Eigen::Index u = 0; u < s; ++u) out(i, (i + u + 1) % n) = rest[u];
  }
  return out;
}

Made make_crc(Options& options, std::uint32_t workers, std::uint64_t seed) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  options.expect("d", stragglers + 1);
  if (auto status = options.finish(); !status) return fail(status.error());
  if (auto status = check_load("crc", workers, stragglers, stragglers + 1); !status) {
    return fail(status.error());
  }
  // The two terms are the costs of the dual and of the rows.
  const double work = 8 * std::pow(workers, 3) + workers * std::pow(stragglers + 1, 3);
  const CodeShape shape{workers, workers, stragglers, stragglers + 1, 1};
  if (auto status = check_work(cat("crc:s=", stragglers), shape, work); !status) {
    return fail(status.error());
  }
  return accept(best_of(draws_for(workers), Rng(seed).stream("crc"), [&](std::uint32_t, Rng rng) {
    return draw_crc(workers, stragglers, rng);
  }));
}

}  // namespace paceline::coding
