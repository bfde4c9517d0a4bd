#include "paceline/coding/linear_code.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::coding {
namespace {

constexpr std::uint32_t kSample = 1500;  // Number of sets on which we score a draw.
constexpr double kGoodEnough = 10;       // Amplification that ends the search.

// A relative residual up to this limit counts as zero. The limit is well above rounding errors, and
// well below the residual of a sum that is not in the span.
constexpr double kExact = 1e-9;

}  // namespace

LinearCode::LinearCode(std::string spec, CodeShape shape,
                       std::vector<std::vector<std::uint32_t>> assignment,
                       std::vector<std::vector<double>> encoding, Dual dual)
    : GradientCode(std::move(spec), shape, std::move(assignment), std::move(encoding)),
      dual_(std::move(dual)),
      everybody_norm_(dual_.everybody.norm()),
      payload_squares_(shape.workers) {
  PACELINE_CHECK(dual_.relations.rows() == shape.workers && dual_.everybody.cols() == shape.workers,
                 "a dual speaks of all workers");
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    const auto weights = encoding_of(w);
    payload_squares_[w] =
        Eigen::Map<const Eigen::VectorXd>(weights.data(), static_cast<Eigen::Index>(weights.size()))
            .squaredNorm();
  }
}

std::optional<Eigen::MatrixXd> LinearCode::mix_without(const Missing& missing) const {
  const auto count = static_cast<Eigen::Index>(missing.size());
  Eigen::MatrixXd relations(count, dual_.relations.cols());
  Eigen::MatrixXd unwanted(count, dual_.everybody.rows());
  for (Eigen::Index i = 0; i < count; ++i) {
    const std::uint32_t worker = missing[static_cast<std::size_t>(i)];
    relations.row(i) = dual_.relations.row(worker);
    unwanted.row(i) = dual_.everybody.col(worker).transpose();
  }
  // We take the mix of least norm. The relations are orthonormal and orthogonal to `everybody`, so
  // the weights have least norm too.
  Eigen::MatrixXd mix = Eigen::MatrixXd::Zero(relations.cols(), unwanted.cols());
  if (mix.rows() > 0 && count > 0) {
    mix = relations.completeOrthogonalDecomposition().solve(unwanted);
    unwanted -= relations * mix;
  }
  if (!(unwanted.norm() <= kExact * everybody_norm_)) return std::nullopt;
  return mix;
}

bool LinearCode::can_decode(Survivors survivors) const {
  const std::uint32_t workers = shape().workers;
  if (survivors.size() + shape().stragglers >= workers) return true;  // guarantee (1)
  return mix_without(without(workers, survivors)).has_value();
}

Result<Coefficients> LinearCode::solve(Survivors survivors) const {
  Eigen::MatrixXd weights = dual_.everybody;  // [m, n]; missing workers end up with about 0
  const auto mix = mix_without(without(shape().workers, survivors));
  if (!mix) {
    return fail(Code::Unavailable,
                cat(spec(), ": the matrix of these survivors is nearly singular"),
                "any other set decodes, or one more of them");
  }
  weights -= (dual_.relations * *mix).transpose();
  Coefficients out{shape().components, survivors.size(), {}};
  out.values.reserve(out.rows * out.columns);
  for (Eigen::Index c = 0; c < weights.rows(); ++c) {
    for (const std::uint32_t worker : survivors) out.values.push_back(weights(c, worker));
  }
  return out;
}

// The weights of a set are everybody - (relations mix)^T. The sum of their squares, weighted by
// payload_squares_, is a quadratic form of mix. So the cost of a set does not grow with n.
double LinearCode::worst_over(std::span<const Missing> sets, double enough) const {
  const auto squares = payload_squares_.asDiagonal();
  const Eigen::MatrixXd of_relations = dual_.relations.transpose() * squares * dual_.relations;
  const Eigen::MatrixXd between =
      dual_.relations.transpose() * squares * dual_.everybody.transpose();
  const Eigen::VectorXd of_everybody = dual_.everybody.cwiseAbs2() * payload_squares_;
  const double partitions = shape().partitions;
  double worst = 0;
  for (const Missing& missing : sets) {
    const auto mix = mix_without(missing);
    if (!mix) return INFINITY;
    const Eigen::VectorXd here =
        of_everybody +
        (mix->cwiseProduct(of_relations * *mix - 2 * between)).colwise().sum().transpose();
    const double amplification = std::sqrt(std::max(0.0, here.maxCoeff()) / partitions);
    if (!std::isfinite(amplification)) return INFINITY;
    worst = std::max(worst, amplification);
    if (worst > enough) break;
  }
  return worst;
}

Dual dual_of(const Eigen::MatrixXd& encode, std::uint32_t components) {
  constexpr double kZero = 1e-11;
  Eigen::ColPivHouseholderQR<Eigen::MatrixXd> qr(encode);
  qr.setThreshold(kZero);
  const Eigen::MatrixXd basis =
      qr.householderQ() * Eigen::MatrixXd::Identity(encode.rows(), encode.rows());
  Eigen::CompleteOrthogonalDecomposition<Eigen::MatrixXd> solver;
  solver.setThreshold(kZero);
  solver.compute(encode.transpose());
  const Eigen::MatrixXd sum =
      Eigen::MatrixXd::Identity(components, components).replicate(1, encode.cols() / components);
  return {basis.rightCols(encode.rows() - qr.rank()), solver.solve(sum.transpose()).transpose()};
}

Eigen::MatrixXd encode_matrix(const GradientCode& code) {
  const CodeShape& shape = code.shape();
  Eigen::MatrixXd matrix =
      Eigen::MatrixXd::Zero(shape.workers, shape.partitions * shape.components);
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    const auto held = code.partitions_of(w);
    for (std::size_t h = 0; h < held.size(); ++h) {
      for (std::uint32_t c = 0; c < shape.components; ++c) {
        matrix(w, held[h] * shape.components + c) = code.encoding_of(w)[h * shape.components + c];
      }
    }
  }
  return matrix;
}

std::vector<Missing> sets_to_try(const CodeShape& shape, std::uint32_t max_sets, const Rng& rng) {
  const double each = std::pow(shape.stragglers + 1, 3);
  const double limit = std::min<double>(max_sets, kMaxWork / 10 / each);
  return missing_sets(shape.workers, shape.stragglers, static_cast<std::size_t>(limit),
                      rng.stream("sets"));
}

std::unique_ptr<LinearCode> best_of(
    std::uint32_t draws, const Rng& rng,
    const std::function<std::unique_ptr<LinearCode>(std::uint32_t draw, Rng rng)>& draw) {
  std::unique_ptr<LinearCode> best;
  double min_worst = INFINITY;
  std::vector<Missing> sample;
  for (std::uint32_t i = 0; i < draws; ++i) {
    std::unique_ptr<LinearCode> drawn = draw(i, rng.stream("draw", i));
    if (!drawn) continue;
    if (sample.empty()) sample = sets_to_try(drawn->shape(), kSample, rng);
    const double worst = drawn->worst_over(sample, min_worst);
    if (best && worst >= min_worst) continue;
    best = std::move(drawn);
    min_worst = worst;
    if (min_worst <= kGoodEnough) break;
  }
  if (best) {
    const auto sets = sets_to_try(best->shape(), kThorough, rng);
    best->note_worst(best->worst_over(sets, kMaxAmplification));
  }
  return best;
}

std::uint32_t draws_of(double work, std::uint32_t max_draws) {
  return static_cast<std::uint32_t>(std::clamp<double>(kMaxWork / 4 / work, 1, max_draws));
}

std::string times(double amplification) {
  return std::isfinite(amplification) ? cat(fixed(amplification, 0), " times")
                                      : std::string("without bound");
}

std::string grouped_instead(const CodeShape& shape) {
  const std::uint32_t replication = shape.stragglers + shape.components;
  const std::string same = cat("grouped:s=", shape.stragglers, ",d=", replication);
  if (make_code(same, shape.workers, 0)) return cat("'", same, "'");
  return cat("'grouped:s=", shape.stragglers, "'");
}

Made accept(std::unique_ptr<LinearCode> code) {
  if (!code) {
    return invalid("every code drawn for these n, s and d is singular",
                   "use other values, or 'grouped'");
  }
  const double worst = code->worst_amplification();
  if (worst <= kMaxAmplification) return code;
  const CodeShape& shape = code->shape();
  const std::string what = cat(code->spec(), " of ", shape.workers, " workers ");
  const std::string fix = cat("use fewer workers or a smaller s, or ", grouped_instead(shape),
                              ", whose condition does not grow with the number of workers");
  return invalid(cat(what, "is ill-conditioned: in a bad set of survivors it magnifies rounding ",
                     times(worst), " (at most ", kMaxAmplification, ")"),
                 fix);
}

}  // namespace paceline::coding
