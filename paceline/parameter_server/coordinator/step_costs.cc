#include "paceline/parameter_server/coordinator/step_costs.h"

#include <algorithm>
#include <functional>
#include <vector>

#include "paceline/base/median.h"

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kRememberedSteps = 32;
constexpr double kMinSizeRatio = 1.3;  // Parts of more similar sizes show only noise.

double median_of(const auto& entries, const auto& value_of) {
  std::vector<double> values;
  for (const auto& entry : entries) values.push_back(std::invoke(value_of, entry));
  return lower_median(values);
}

}  // namespace

std::map<WorkerId, double> shares_of(const std::map<WorkerId, Pace>& paces) {
  double speed = 0;
  for (const auto& [id, pace] : paces) speed += 1 / pace.whole_pass;
  std::map<WorkerId, double> shares;
  for (const auto& [id, pace] : paces) shares[id] = 1 / pace.whole_pass / speed;
  return shares;
}

void StepCosts::released(const PushId& push, Time now) {
  Worker& worker = workers_[push.worker];
  const std::optional<OpenStep>& before = worker.open[(push.step + 1) % 2];
  if (before && !before->pushed) worker.resizes.miss();  // The run has cancelled that step.
  worker.open[push.step % 2] = OpenStep{push, now};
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
                                          std::uint32_t gradients,
                                          std::optional<Duration> held_back) {
  OpenStep* const step = find(push);
  if (step == nullptr) return std::nullopt;
  step->pass = std::max(pass, Duration{1});
  step->gradients = std::max(gradients, 1U);
  step->held_back = held_back;
  return close_if_complete(*step);
}

std::optional<double> StepCosts::close_if_complete(const OpenStep& step) {
  if (!step.pushed || !step.pass) return std::nullopt;
  const PushId push = step.push;
  const auto seconds_beside = [&](Duration part) {
    return std::max(to_seconds(*step.pushed - step.released - part), 0.0);
  };
  const double exchange = seconds_beside(step.held_back.value_or(*step.pass));
  Worker& worker = workers_[push.worker];
  const double share = step.held_back ? step.share / step.gradients : step.share;
  const Timing timing{share, to_seconds(*step.pass) / step.gradients, exchange};
  if (worker.resizes.observe(share, timing.pass)) add(worker, timing);
  if (step.held_back) worker.gaps.push_back(seconds_beside(*step.pass) / step.gradients);
  if (worker.gaps.size() > kRememberedSteps) worker.gaps.pop_front();
  worker.open[push.step % 2].reset();
  // The first pass includes the warm-up.
  if (worker.recent.size() > 1) stats_.workers[push.worker.value].cost = cost_of(worker);
  return exchange;
}

double StepCosts::passes_per_exchange(WorkerId id) const {
  const auto worker = workers_.find(id);
  if (worker == workers_.end() || worker->second.recent.empty()) return 0;
  const std::deque<Timing>& recent = worker->second.recent;
  return median_of(recent, &Timing::exchange) / median_of(recent, &Timing::pass);
}

double StepCosts::seconds_since(const PushId& push, Time now) const {
  const auto worker = workers_.find(push.worker);
  if (worker == workers_.end()) return 0;
  const std::optional<OpenStep>& step = worker->second.open[push.step % 2];
  return step && step->push == push ? to_seconds(now - step->released) : 0;
}

ResizeCost StepCosts::resize_cost() const {
  const auto rank = [](const auto& entry) {
    return std::pair(entry.second.resizes.measurements(), entry.second.resizes.seconds());
  };
  const auto best = std::ranges::max_element(workers_, {}, rank);
  return best == workers_.end() ? ResizeCost{} : best->second.resizes;
}

std::map<WorkerId, Pace> StepCosts::paces_of(std::span<const WorkerId> workers) const {
  std::map<WorkerId, Pace> paces;
  for (const WorkerId id : workers) {
    if (const std::optional<Pace> pace = pace_of(id)) paces[id] = *pace;
  }
  const auto mean = [&](double Pace::*field) {
    double sum = 0;
    for (const auto& [id, pace] : paces) sum += pace.*field;
    return sum / static_cast<double>(paces.size());
  };
  Pace usual;
  if (!paces.empty())
    usual = {mean(&Pace::overhead), mean(&Pace::per_batch), mean(&Pace::whole_pass)};
  // A distant worker's first exchanges wait for TCP's slow start. A guess that is too long costs
  // nothing, because the main worker then trains whole batches.
  constexpr double kFirstDelay = 1.5;
  Pace distant = usual;
  distant.delay = kFirstDelay * usual.whole_pass;
  for (const WorkerId id : workers) {
    const bool computes_ahead = workers_.contains(id) && workers_.at(id).passes > 0;
    paces.try_emplace(id, computes_ahead ? distant : usual);
  }
  return paces;
}

// The median changes slowly, but another job can slow a machine down at once. So the last pass
// counts if it differs clearly. One stall must not make a worker seem useless.
std::optional<Pace> StepCosts::pace_of(WorkerId id) const {
  constexpr double kClearChange = 1.5;
  constexpr double kMaxSlowdown = 4;
  constexpr double kMaxFixedShare = 0.99;
  const auto worker = workers_.find(id);
  if (worker == workers_.end() || worker->second.recent.size() < 2) return std::nullopt;
  const core::StepCost& cost = stats_.workers[id.value].cost;
  const double fixed = std::min(cost.fixed.value_or(0), kMaxFixedShare);
  const Timing& last = worker->second.recent.back();
  const double latest = last.pass / (fixed + (1 - fixed) * last.share);
  const bool has_changed = latest > kClearChange * cost.batch || kClearChange * latest < cost.batch;
  const double whole = has_changed ? std::min(latest, kMaxSlowdown * cost.batch) : cost.batch;
  const auto& [open, recent, fixed_shares, gaps, passes, resizes] = worker->second;
  if (passes == 0) return Pace{cost.exchange + fixed * whole, (1 - fixed) * whole, whole};
  const double gap = gaps.empty() ? 0 : median_of(gaps, std::identity{});
  return Pace{.overhead = gap + fixed * whole,
              .per_batch = (1 - fixed) * whole,
              .whole_pass = whole,
              .delay = static_cast<double>(passes - 1) * median_of(recent, &Timing::pass),
              .hidden_exchange = cost.exchange};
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
