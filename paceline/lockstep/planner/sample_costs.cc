#include "paceline/lockstep/planner/sample_costs.h"

#include <algorithm>
#include <numeric>

#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::core::lockstep {
namespace {

// Limits the work for one estimate. The planner asks for each plan, in each step.
constexpr std::size_t kMaxMicroBatches = 256;

// The micro-batches of one step, while the workers take them.
struct Loads {
  double seconds(std::size_t worker, double cost) const {
    return workers[worker].per_sample * grain * cost;
  }

  void give_longest_first() {
    for (const sync::StepTime& worker : workers) ends.push_back(worker.fixed);
    std::vector<std::size_t> left(costs.size());
    std::iota(left.begin(), left.end(), std::size_t{0});
    std::ranges::stable_sort(left, {}, [&](std::size_t batch) { return costs[batch]; });
    std::vector<bool> has_batch(workers.size());
    for (std::size_t idle = workers.size(); !left.empty(); left.pop_back()) {
      std::pair<double, std::size_t> first{HUGE_VAL, 0};
      for (std::size_t w = 0; w < workers.size(); ++w) {
        const double end = ends[w] + seconds(w, costs[left.back()]);
        if (!has_batch[w] || left.size() > idle) first = std::min(first, {end, w});
      }
      const auto [end, worker] = first;
      if (!has_batch[worker]) --idle;
      has_batch[worker] = true;
      ends[worker] = end;
      owners[left.back()] = worker;
    }
  }

  // Makes the swap that helps the last worker most. Returns false if no swap helps it.
  bool swap_from_last() {
    const auto last = static_cast<std::size_t>(std::ranges::max_element(ends) - ends.begin());
    double best_end = ends[last];
    std::optional<std::pair<std::size_t, std::size_t>> best;
    for (std::size_t own = 0; own < costs.size(); ++own) {
      if (owners[own] != last) continue;
      for (std::size_t other = 0; other < costs.size(); ++other) {
        const std::size_t taker = owners[other];
        const double moved = costs[own] - costs[other];
        const double end =
            std::max(ends[last] - seconds(last, moved), ends[taker] + seconds(taker, moved));
        if (end >= best_end) continue;
        best_end = end;
        best = {own, other};
      }
    }
    if (!best) return false;
    const auto [own, other] = *best;
    const double moved = costs[own] - costs[other];
    ends[last] -= seconds(last, moved);
    ends[owners[other]] += seconds(owners[other], moved);
    std::swap(owners[own], owners[other]);
    return true;
  }

  std::span<const float> costs;
  std::span<const sync::StepTime> workers;
  double grain = 1;
  std::vector<std::size_t> owners = std::vector<std::size_t>(costs.size());  // [micro-batches]
  std::vector<double> ends = {};                                             // [workers] seconds
};

}  // namespace

void SampleCosts::take(const protocol::Costs& costs, std::uint64_t run_step) {
  constexpr std::uint64_t kMaxStepsAhead = 4096;
  constexpr std::uint64_t kMaxCosts = 1U << 22U;
  if (units_ % grain_ != 0) return;
  const std::size_t count = units_ / grain_;
  const std::uint64_t end = run_step + std::min(kMaxStepsAhead, kMaxCosts / count);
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
  if (!can_divide(step, workers.size())) return std::nullopt;
  Division division = by_cost(step, workers);
  if (division.seconds >= seconds_by_count(step, workers, shares)) return std::nullopt;
  return std::move(division.parts);
}

std::optional<double> SampleCosts::step_seconds(std::span<const sync::StepTime> workers,
                                                std::span<const std::uint64_t> shares) const {
  double seconds = 0;
  double cost = 0;
  std::size_t micro_batches = 0;
  for (const auto& [step, costs] : steps_) {
    if (micro_batches >= kMaxMicroBatches) break;
    micro_batches += costs.size();
    if (!can_divide(step, workers.size())) continue;
    seconds += std::min(by_cost(step, workers).seconds, seconds_by_count(step, workers, shares));
    cost += mean({step * units_, units_});
  }
  // All other estimates describe a step of cost 1. Expensive steps take longer under every plan.
  return cost > 0 ? std::optional(seconds / cost) : std::nullopt;
}

bool SampleCosts::can_divide(std::uint64_t step, std::size_t workers) const {
  if (!steps_.contains(step) || units_ / grain_ < workers) return false;
  return std::ranges::min(steps_.at(step)) < std::ranges::max(steps_.at(step));
}

SampleCosts::Division SampleCosts::by_cost(std::uint64_t step,
                                           std::span<const sync::StepTime> workers) const {
  constexpr int kMaxSwaps = 4;  // Further ones gain next to nothing.
  Loads loads{steps_.at(step), workers, real(grain_)};
  loads.give_longest_first();
  for (int swaps = 0; swaps < kMaxSwaps; ++swaps) {
    if (loads.costs.size() > kMaxMicroBatches || !loads.swap_from_last()) break;
  }
  std::vector<Ranges> parts(workers.size());
  for (std::size_t batch = 0; batch < loads.owners.size(); ++batch)
    add(parts[loads.owners[batch]], {step * units_ + batch * grain_, grain_});
  return {std::move(parts), std::ranges::max(loads.ends)};
}

double SampleCosts::seconds_by_count(std::uint64_t step, std::span<const sync::StepTime> workers,
                                     std::span<const std::uint64_t> shares) const {
  constexpr double kSlicing = 1.1;  // A slice takes longer than its share of a micro-batch.
  double seconds = 0;
  std::uint64_t begin = step * units_;
  for (std::size_t w = 0; w < workers.size(); begin += shares[w++]) {
    const double cost = mean({begin, shares[w]}) * (shares[w] % grain_ == 0 ? 1 : kSlicing);
    seconds = std::max(seconds, workers[w].fixed + workers[w].per_sample * real(shares[w]) * cost);
  }
  return seconds;
}

}  // namespace paceline::core::lockstep
