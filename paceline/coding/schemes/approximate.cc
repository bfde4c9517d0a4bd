#include <algorithm>
#include <numeric>
#include <utility>

#include <Eigen/Dense>

#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/groups.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
namespace {

class Approximate : public GradientCode {
 public:
  Approximate(std::string spec, CodeShape shape, std::vector<std::vector<std::uint32_t>> assignment)
      : GradientCode(std::move(spec), shape, std::move(assignment),
                     std::vector(shape.workers, std::vector<double>(shape.load, 1))) {}

  bool is_approximate() const override { return true; }
  bool can_decode(Survivors survivors) const override {
    return survivors.size() + shape().stragglers >= shape().workers || is_exact(survivors);
  }

 private:
  // Returns whether the sum is in the span of the survivors' payloads.
  virtual bool is_exact(Survivors survivors) const = 0;
};

class ScaledGroups final : public Approximate {
 public:
  ScaledGroups(std::string spec, CodeShape shape, std::vector<std::vector<std::uint32_t>> groups)
      : Approximate(std::move(spec), shape, grouped_assignment(groups, shape.load)),
        groups_(std::move(groups)) {}

 private:
  bool is_exact(Survivors survivors) const override {
    return std::ranges::none_of(survivors_of_groups(groups_, survivors),
                                [](const auto& members) { return members.empty(); });
  }

  // The decoder uses the lowest survivor of each group.
  Result<Coefficients> solve(Survivors survivors) const override {
    const auto there = survivors_of_groups(groups_, survivors);
    const auto heard =
        std::ranges::count_if(there, [](const auto& members) { return !members.empty(); });
    const double scale = static_cast<double>(groups_.size()) / static_cast<double>(heard);
    Coefficients weights{1, survivors.size(), std::vector<double>(survivors.size())};
    std::size_t column = 0;
    for (const auto& members : there) {
      if (!members.empty()) weights.values[column] = scale;
      column += members.size();
    }
    return weights;
  }

  std::vector<std::vector<std::uint32_t>> groups_;
};

class LeastSquares final : public Approximate {
 public:
  using Approximate::Approximate;

 private:
  // Weights a count every partition equally if a_w = a_(w - d) for all w, around the circle. So the
  // weights are equal on every g-th worker, where g = gcd(n, d).
  bool is_exact(Survivors survivors) const override {
    const std::uint32_t apart = std::gcd(shape().workers, shape().load);
    std::vector<std::uint32_t> answered(apart);
    for (const std::uint32_t worker : survivors) ++answered[worker % apart];
    return std::ranges::max(answered) == shape().workers / apart;
  }

  Result<Coefficients> solve(Survivors survivors) const override {
    const auto count = static_cast<Eigen::Index>(survivors.size());
    Eigen::MatrixXd counts = Eigen::MatrixXd::Zero(shape().partitions, count);
    for (Eigen::Index i = 0; i < count; ++i) {
      for (const std::uint32_t p : partitions_of(survivors[static_cast<std::size_t>(i)])) {
        counts(p, i) = 1;
      }
    }
    const Eigen::VectorXd once = Eigen::VectorXd::Ones(shape().partitions);
    const Eigen::VectorXd weights = counts.completeOrthogonalDecomposition().solve(once);
    return Coefficients{1, survivors.size(), {weights.begin(), weights.end()}};
  }
};

}  // namespace

Made make_approximate(Options& options, std::uint32_t workers, std::uint64_t) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  const std::uint32_t load = options.number("d", std::min(2U, workers), 1, kMaxWorkers);
  const std::string placement = options.word("placement").value_or("groups");
  if (auto status = options.finish(); !status) return fail(status.error());
  if (placement != "groups" && placement != "cyclic") {
    return invalid(cat("approximate: the placement '", placement, "' is unknown"),
                   "known: groups, cyclic");
  }
  // This code need not be exact, so s may exceed d.
  if (auto status = check_load("approximate", workers, 0, load); !status) {
    return fail(status.error());
  }
  if (stragglers >= workers) {
    return invalid(cat("approximate: s=", stragglers, " of ", workers, " workers leaves nobody"),
                   cat("use s below ", workers));
  }
  std::string spec = cat("approximate:s=", stragglers, ",d=", load, ",placement=", placement);
  if (placement == "cyclic") {
    return std::make_unique<LeastSquares>(std::move(spec),
                                          CodeShape{workers, workers, stragglers, load, 1},
                                          cyclic_assignment(workers, load));
  }
  auto groups = make_groups(workers, load);
  const auto partitions = static_cast<std::uint32_t>(groups.size()) * load;
  return std::make_unique<ScaledGroups>(
      std::move(spec), CodeShape{workers, partitions, stragglers, load, 1}, std::move(groups));
}

}  // namespace paceline::coding
