#include "paceline/coding/placement.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/coding/frames.h"

namespace paceline::coding {

Status check_load(std::string_view code, std::uint32_t workers, std::uint32_t stragglers,
                  std::uint32_t load) {
  if (stragglers >= workers) {
    return invalid(cat(code, ": s=", stragglers, " of ", workers,
                       " workers may be missing, so no worker would have to answer"),
                   cat("use s below ", workers, ", or more workers"));
  }
  if (load <= stragglers) {
    return invalid(cat(code, ": with d=", load, " partitions a worker, s=", stragglers,
                       " missing workers may take a partition with them"),
                   cat("use d=", stragglers + 1, " or more, or s=", load - 1, " or less"));
  }
  if (load > workers) {
    return invalid(cat(code, ": d=", load, " workers a partition, and there are ", workers),
                   cat("use d=", workers, " or less"));
  }
  return {};
}

Status check_work(std::string_view spec, const CodeShape& shape, double work) {
  if (work <= kMaxWork) return {};
  return invalid(cat(spec, " of ", shape.workers, " workers would take too long to make: ",
                     fixed(work, 0), " multiplications (at most ", fixed(kMaxWork, 0), ")"),
                 cat("use fewer workers or a smaller s, or ", grouped_instead(shape)));
}

std::vector<std::vector<std::uint32_t>> cyclic_assignment(std::uint32_t workers,
                                                          std::uint32_t load) {
  std::vector<std::vector<std::uint32_t>> assignment(workers);
  for (std::uint32_t w = 0; w < workers; ++w) {
    for (std::uint32_t i = 0; i < load; ++i) assignment[w].push_back((w + i) % workers);
    std::ranges::sort(assignment[w]);
  }
  return assignment;
}

namespace {

constexpr double kTooLarge = 1e6;  // Weight that indicates a nearly singular system.

// Returns how far apart neighbours lie on the circle, or nothing if `index` is past the last
// stride. The golden stride comes first, because it spreads any number of neighbours best. The
// strides near it follow.
std::optional<std::uint32_t> stride_of(std::uint32_t index, std::uint32_t workers) {
  const auto golden = static_cast<std::uint32_t>(std::lround(0.382 * workers));
  for (std::uint32_t away = 0; away <= workers / 2; ++away) {
    // A value below 0 wraps around.
    for (const std::uint32_t stride : {golden - away, golden + away}) {
      if (stride == 0 || stride > workers / 2 || std::gcd(stride, workers) != 1) continue;
      if (index-- == 0) return stride;
      if (away == 0) break;
    }
  }
  return std::nullopt;
}

// Returns an orthonormal [n, s + m] frame: first the relations, then the decoding rows.
Eigen::MatrixXd harmonics(const CodeShape& shape, std::uint32_t stride, std::uint32_t quarter) {
  const std::uint32_t columns = shape.stragglers + shape.components;
  // A cosine without its sine has zeros. We choose phases between those that would hit a zero.
  const double phase = quarter * std::gcd(columns, shape.workers) / (4.0 * columns);
  const Eigen::MatrixXd all = harmonic_frame(shape.workers, shape.stragglers, phase);
  Eigen::MatrixXd frame(shape.workers, columns);
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    frame.row(w) = all.row(w * stride % shape.workers).head(columns);
  }
  return frame;
}

// Solves for each partition's weights. They are orthogonal to the relations, and their product with
// their own component's decoding row is 1.
std::optional<std::vector<std::vector<double>>> encoding_on(
    const Eigen::MatrixXd& frame, const CodeShape& shape,
    const std::vector<std::vector<std::uint32_t>>& holders) {
  const auto components = static_cast<Eigen::Index>(shape.components);
  Eigen::MatrixXd target = Eigen::MatrixXd::Zero(frame.cols(), components);
  target.bottomRows(components).setIdentity();
  std::vector<std::vector<double>> encoding(shape.workers);
  for (const auto& of : holders) {  // The partitions ascend, as in each worker's list.
    Eigen::MatrixXd local(frame.cols(), static_cast<Eigen::Index>(of.size()));
    for (Eigen::Index i = 0; i < local.cols(); ++i) {
      local.col(i) = frame.row(of[static_cast<std::size_t>(i)]).transpose();
    }
    const Eigen::MatrixXd weights = local.partialPivLu().solve(target);  // [holders, m]
    if (!(weights.cwiseAbs().maxCoeff() < kTooLarge)) return std::nullopt;
    for (std::size_t i = 0; i < of.size(); ++i) {
      for (Eigen::Index c = 0; c < components; ++c) {
        encoding[of[i]].push_back(weights(static_cast<Eigen::Index>(i), c));
      }
    }
  }
  return encoding;
}

}  // namespace

std::unique_ptr<LinearCode> draw_on_placement(std::string spec, CodeShape shape,
                                              std::vector<std::vector<std::uint32_t>> assignment,
                                              std::uint32_t draw, Rng rng) {
  const std::uint32_t equations = shape.stragglers + shape.components;
  std::vector<std::vector<std::uint32_t>> holders(shape.partitions);
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    for (const std::uint32_t p : assignment[w]) holders[p].push_back(w);
  }
  for (const auto& of : holders) {
    PACELINE_CHECK(of.size() == equations, "s + m workers hold each partition");
  }
  const auto stride = stride_of(draw / 4, shape.workers);
  const Eigen::MatrixXd frame =
      stride ? harmonics(shape, *stride, draw % 4) : random_frame(shape.workers, equations, rng);
  auto encoding = encoding_on(frame, shape, holders);
  if (!encoding) return nullptr;
  shape.load = 0;
  for (const auto& held : assignment) {
    shape.load = std::max(shape.load, static_cast<std::uint32_t>(held.size()));
  }
  Dual dual{frame.leftCols(shape.stragglers), frame.rightCols(shape.components).transpose()};
  return std::make_unique<LinearCode>(std::move(spec), shape, std::move(assignment),
                                      std::move(*encoding), std::move(dual));
}

double work_on_placement(const CodeShape& shape) {
  return shape.partitions * std::pow(shape.stragglers + shape.components, 3) +
         std::pow(shape.workers, 2);
}

}  // namespace paceline::coding
