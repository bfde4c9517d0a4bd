#include "paceline/parameter_server/coordinator/groups/worker_speeds.h"

#include <algorithm>
#include <cmath>
#include <utility>
#include <vector>

#include "paceline/base/median.h"

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kMinTimes = 3;  // The first one may include a warm-up.
constexpr std::size_t kMaxTimes = 7;
constexpr int kStepsBetweenProbes = 10;  // A worker is no backup during a probe.
constexpr double kSurprise = 1.3;  // Ratio to the median that calls for the next probe at once.
constexpr double kOwnWeight = 2;   // Of a worker's own errors, against those of another worker.

void remember(std::deque<double>& times, double seconds) {
  times.push_back(seconds);
  if (times.size() > kMaxTimes) times.pop_front();
}

// The Cauchy loss averages the noise of many predictions, and almost ignores a change of speed.
double loss_of(double predicted_over_measured) {
  constexpr double kNoise = 0.1;
  return std::log1p(std::pow(std::log(predicted_over_measured) / kNoise, 2));
}

bool differ_by(double ratio, double one, double other) {
  return std::max(one, other) > ratio * std::min(one, other);
}

}  // namespace

void WorkerSpeeds::released(const PushId& push, Load load, Time now) {
  const auto [entry, is_new] = workers_.try_emplace(push.worker);
  Worker& worker = entry->second;
  if (is_new) worker.exchanged = now;
  // The probe has ended without a report. A step without samples has none, for example.
  if (std::exchange(worker.probe, std::nullopt))
    worker.next_probe = now + kStepsBetweenProbes * (now - worker.released);
  worker.released = now;
  if (std::exchange(worker.load, load) == load) return;
  worker.first_with_load = push;
  worker.timing_before = worker.passes.size() >= kMinTimes ? worker.timing : std::nullopt;
  worker.passes.clear();
  for (std::size_t i = 0; i < kFixedShares.size(); ++i)
    worker.older_errors[i] = 0.9 * worker.older_errors[i] + std::exchange(worker.errors[i], 0);
  worker.next_probe = now;
}

bool WorkerSpeeds::begin_probe(const PushId& push, Time now) {
  const auto found = workers_.find(push.worker);
  if (found == workers_.end()) return false;
  Worker& worker = found->second;
  if (worker.newest_report >= push || now < worker.next_probe) return false;
  worker.probe = push;
  return true;
}

bool WorkerSpeeds::reported(const PushId& push, Duration pass, Time now) {
  const auto found = workers_.find(push.worker);
  if (found == workers_.end() || push < found->second.first_with_load) return false;
  Worker& worker = found->second;
  worker.newest_report = push;
  const double seconds = to_seconds(std::max(pass, Duration{1}));
  remember(worker.passes, seconds);
  worker.next_probe = now;
  if (worker.passes.size() >= kMinTimes) {
    worker.timing = {worker.load, lower_median(worker.passes)};
    if (!differ_by(kSurprise, seconds, worker.timing->pass))
      worker.next_probe += kStepsBetweenProbes * pass;
    for (std::size_t i = 0; worker.timing_before && i < kFixedShares.size(); ++i) {
      const auto& [load, pass_before] = *worker.timing_before;
      const double growth = work_in(worker.load, kFixedShares[i]) / work_in(load, kFixedShares[i]);
      worker.errors[i] = loss_of(growth * pass_before / worker.timing->pass);
    }
    // A later difference would come from a change of speed.
    if (worker.passes.size() == kMaxTimes) worker.timing_before.reset();
  }
  if (worker.probe != push) return false;
  worker.probe.reset();
  return true;
}

void WorkerSpeeds::exchanged(WorkerId id, double seconds, Time now) {
  const auto found = workers_.find(id);
  if (found == workers_.end()) return;
  remember(found->second.exchanges, seconds);
  found->second.exchanged = now;
}

// The unit is one gradient with the usual number of samples.
double WorkerSpeeds::work_in(Load load, double fixed_share) const {
  if (!has_gradient_per_partition_) return fixed_share + (1 - fixed_share) * load.share;
  return fixed_share * static_cast<double>(load.partitions) +
         (1 - fixed_share) * load.share * partitions_;
}

// Without evidence, a script's time follows its samples, so no worker gets more than it can
// take. A C++ worker gets the guess with the smallest worst error.
double WorkerSpeeds::fixed_share_of(WorkerId id) const {
  const double guess = has_gradient_per_partition_ ? 0.5 : 0;
  Errors sums{};
  for (std::size_t i = 0; i < sums.size(); ++i) sums[i] = std::pow(kFixedShares[i] - guess, 2);
  for (const auto& [other_id, other] : workers_) {
    for (std::size_t i = 0; i < sums.size(); ++i)
      sums[i] += (other_id == id ? kOwnWeight : 1) * (other.errors[i] + other.older_errors[i]);
  }
  return kFixedShares[static_cast<std::size_t>(std::ranges::min_element(sums) - sums.begin())];
}

// A backup's pushes do not count, so it may have no times of its own.
double WorkerSpeeds::exchange_of(WorkerId id) const {
  if (const auto& own = workers_.at(id).exchanges; own.size() >= kMinTimes)
    return lower_median(own);
  std::vector<double> medians;
  for (const auto& [other_id, other] : workers_) {
    if (other.exchanges.size() >= kMinTimes) medians.push_back(lower_median(other.exchanges));
  }
  return medians.empty() ? 0 : lower_median(medians);
}

bool WorkerSpeeds::is_measured(WorkerId id) const {
  const auto found = workers_.find(id);
  return found != workers_.end() && found->second.timing;
}

std::optional<WorkerCost> WorkerSpeeds::cost_of(WorkerId id) const {
  if (!is_measured(id)) return std::nullopt;
  const auto& [load, pass] = *workers_.at(id).timing;
  const double fixed_share = fixed_share_of(id);
  const double gradient = pass / work_in(load, fixed_share);
  const double fixed = gradient * fixed_share;
  if (!has_gradient_per_partition_) return WorkerCost{exchange_of(id) + fixed, 0, gradient - fixed};
  return WorkerCost{exchange_of(id), fixed, (gradient - fixed) * partitions_};
}

std::optional<Time> WorkerSpeeds::last_exchange(WorkerId id) const {
  const auto found = workers_.find(id);
  return found == workers_.end() ? std::nullopt : std::optional(found->second.exchanged);
}

}  // namespace paceline::parameter_server
