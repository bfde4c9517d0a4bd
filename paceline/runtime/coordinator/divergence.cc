#include "paceline/runtime/coordinator/divergence.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/text.h"

namespace paceline::runtime {
namespace {

double loss_scale(double first_loss) { return std::max(std::abs(first_loss), 1.0); }

std::string course_of_loss(double first_loss, const core::RunStats& stats) {
  return cat("the loss began at ", significant(first_loss, 3), ", peaked at ",
             significant(stats.model.peak_loss, 3), " and ended at ",
             significant(stats.train_loss, 3));
}

}  // namespace

std::optional<core::Stop> divergence_failure(const core::RunStats& stats) {
  constexpr double kDivergedFactor = 1000;
  const std::optional<double> first = stats.model.first_loss;
  const double last = stats.train_loss;
  if (!first || (std::isfinite(last) && last <= kDivergedFactor * loss_scale(*first)))
    return std::nullopt;
  return core::Stop{ExitCode::Failed, cat("training has diverged: ", course_of_loss(*first, stats),
                                          ". Start a new run with a lower optimizer.lr")};
}

std::optional<std::string> divergence_warning(const core::RunStats& stats) {
  constexpr double kUnstableFactor = 10;
  const std::optional<double> first = stats.model.first_loss;
  if (!first || stats.model.peak_loss <= kUnstableFactor * loss_scale(*first) ||
      stats.train_loss <= *first / 2)
    return std::nullopt;
  return cat("training may have diverged: ", course_of_loss(*first, stats),
             "; try a lower optimizer.lr");
}

}  // namespace paceline::runtime
