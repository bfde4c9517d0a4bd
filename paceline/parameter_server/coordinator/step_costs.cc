#include "paceline/parameter_server/coordinator/step_costs.h"

#include <algorithm>
#include <functional>
#include <vector>

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kRememberedSteps = 32;
constexpr double kMinSizeRatio = 1.3;  // Parts of more similar sizes show only noise.

double median_of(const auto& entries, const auto& value_of) {
  std::vector<double> values;
  for (const auto& entry : entries) values.push_back(std::invoke(value_of, entry));
  std::ranges::sort(values);
  return values[(values.size() - 1) / 2];
}

}  // namespace

void StepCosts::released(const PushId& push, Time now) {
  workers_[push.worker].open[push.step % 2] = OpenStep{push, now};
}

StepCosts::OpenStep* StepCosts::find(const PushId& push) {
  std::optional<OpenStep>& step = workers_[push.worker].open[push.step % 2];
  return step && step->push == push ? &*step : nullptr;
}

std::optional<double> StepCosts::pushed(const PushId& push, double share, Time now) {
  OpenStep* const step = find(push);
  if (step == nullptr || share <= 0) return std::nullopt;
  step->share = share;
  step->pushed = now;
  return close_if_complete(*step);
}

std::optional<double> StepCosts::reported(const PushId& push, Duration pass,
                                          std::uint32_t gradients) {
  OpenStep* const step = find(push);
  if (step == nullptr) return std::nullopt;
  step->pass = std::max(pass, Duration{1});
  step->gradients = std::max(gradients, 1U);
  return close_if_complete(*step);
}

std::optional<double> StepCosts::close_if_complete(const OpenStep& step) {
  if (!step.pushed || !step.pass) return std::nullopt;
  const PushId push = step.push;
  const double exchange = std::max(to_seconds(*step.pushed - step.released - *step.pass), 0.0);
  Worker& worker = workers_[push.worker];
  add(worker, {step.share, to_seconds(*step.pass) / step.gradients, exchange});
  worker.open[push.step % 2].reset();
  // The first pass includes the warm-up.
  if (worker.recent.size() > 1) stats_.workers[push.worker.value].cost = cost_of(worker);
  return exchange;
}

void StepCosts::add(Worker& worker, const Timing& timing) {
  if (worker.recent.size() > 1) {
    const auto [small, large] =
        std::minmax(worker.recent.back(), timing,
                    [](const auto& a, const auto& b) { return a.share < b.share; });
    if (large.share >= kMinSizeRatio * small.share) {
      const double slope = std::clamp((large.pass - small.pass) / (large.share - small.share), 0.0,
                                      small.pass / small.share);
      const double fixed = std::max(small.pass - slope * small.share, 0.0);
      worker.fixed_shares.push_back(fixed / (fixed + slope));
    }
  }
  worker.recent.push_back(timing);
  if (worker.recent.size() > kRememberedSteps) worker.recent.pop_front();
  if (worker.fixed_shares.size() > kRememberedSteps) worker.fixed_shares.pop_front();
}

// Without a fixed share, the time of a batch is an upper bound.
core::StepCost StepCosts::cost_of(const Worker& worker) {
  core::StepCost cost{.exchange = median_of(worker.recent, &Timing::exchange)};
  if (!worker.fixed_shares.empty()) cost.fixed = median_of(worker.fixed_shares, std::identity{});
  const double fixed = cost.fixed.value_or(0);
  cost.batch = median_of(worker.recent, [&](const Timing& timing) {
    return timing.pass / (fixed + (1 - fixed) * timing.share);
  });
  return cost;
}

}  // namespace paceline::parameter_server
