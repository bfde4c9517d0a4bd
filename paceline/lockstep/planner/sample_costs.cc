#include "paceline/lockstep/planner/sample_costs.h"

#include <algorithm>
#include <numeric>

#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::core::lockstep {

void SampleCosts::take(const protocol::Costs& costs, std::uint64_t run_step) {
  constexpr std::uint64_t kMostSteps = 4096;
  constexpr std::uint64_t kMostCosts = 1U << 22U;
  if (units_ % grain_ != 0) return;
  const std::size_t count = units_ / grain_;
  const std::uint64_t end = run_step + std::min(kMostSteps, kMostCosts / count);
  std::span<const float> left = costs.micro_batches;
  for (std::uint64_t step = costs.step; step < end && left.size() >= count; ++step) {
    steps_[step].assign(left.data(), left.data() + count);
    left = left.subspan(count);
  }
  steps_.erase(steps_.begin(), steps_.lower_bound(run_step));
}

double SampleCosts::mean(protocol::Range positions) const {
  const auto step = steps_.find(positions.begin / units_);
  if (step == steps_.end() || positions.count == 0) return 1;
  double sum = 0;
  for (std::uint64_t i = 0; i < positions.count; ++i)
    sum += step->second[(positions.begin + i) % units_ / grain_];
  return sum / real(positions.count);
}

std::optional<std::vector<Ranges>> SampleCosts::divide(
    std::uint64_t step, std::span<const sync::StepTime> workers,
    std::span<const std::uint64_t> shares) const {
  constexpr double kSlicing = 1.1;  // A slice takes longer than its share of a micro-batch.
  if (!steps_.contains(step) || units_ / grain_ < workers.size()) return std::nullopt;
  const std::vector<float>& costs = steps_.at(step);
  if (std::ranges::min(costs) == std::ranges::max(costs)) return std::nullopt;

  std::vector<double> ends;
  double by_count = 0;
  std::uint64_t begin = step * units_;
  for (std::size_t w = 0; w < workers.size(); begin += shares[w++]) {
    const double cost = mean({begin, shares[w]}) * (shares[w] % grain_ == 0 ? 1 : kSlicing);
    by_count =
        std::max(by_count, workers[w].fixed + workers[w].per_sample * real(shares[w]) * cost);
    ends.push_back(workers[w].fixed);
  }

  std::vector<std::size_t> left(costs.size());
  std::iota(left.begin(), left.end(), std::size_t{0});
  std::ranges::stable_sort(left, {}, [&](std::size_t batch) { return costs[batch]; });
  std::vector<Ranges> parts(workers.size());
  for (std::size_t idle = workers.size(); !left.empty(); left.pop_back()) {
    std::pair<double, std::size_t> first{HUGE_VAL, 0};
    for (std::size_t w = 0; w < workers.size(); ++w) {
      const double end = ends[w] + workers[w].per_sample * real(grain_) * costs[left.back()];
      if (parts[w].empty() || left.size() > idle) first = std::min(first, {end, w});
    }
    const auto [end, worker] = first;
    if (parts[worker].empty()) --idle;
    ends[worker] = end;
    add(parts[worker], {step * units_ + left.back() * grain_, grain_});
  }
  return std::ranges::max(ends) < by_count ? std::optional(parts) : std::nullopt;
}

}  // namespace paceline::core::lockstep
