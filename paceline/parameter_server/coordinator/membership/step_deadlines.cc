#include "paceline/parameter_server/coordinator/membership/step_deadlines.h"

#include <algorithm>
#include <utility>

#include "paceline/base/median.h"

namespace paceline::parameter_server {
namespace {

// Other jobs can make a shared machine two or three times slower from one step to the next.
constexpr int kTimeoutOverPrediction = 4;
constexpr int kFirstStepOverLongest = 4;
constexpr Duration kSchedulingJitter = std::chrono::milliseconds(50);
constexpr std::size_t kRecentSteps = 7;

}  // namespace

void StepDeadlines::released(WorkerId id, std::uint64_t position, Time now) {
  Worker& worker = workers_[id];
  worker.released = now;
  worker.position = position;
}

// A mean would remember one long validation for many steps.
void StepDeadlines::pushed(WorkerId id, Time now) {
  Worker& worker = workers_[id];
  const Duration took = now - std::exchange(worker.released, std::nullopt).value_or(now);
  if (worker.recent.size() == kRecentSteps) worker.recent.erase(worker.recent.begin());
  worker.recent.push_back(took);
  worker.prediction = std::max({took, lower_median(worker.recent), Duration{1}});
  worker.missed = {};
}

void StepDeadlines::missed(WorkerId id) {
  Worker& worker = workers_[id];
  worker.missed = timeout(worker, longest_prediction());
  missed_[worker.position] = worker.missed;
  worker.released.reset();
}

void StepDeadlines::left(WorkerId id) { workers_.erase(id); }

void StepDeadlines::computed(protocol::Range samples) {
  missed_.erase(missed_.lower_bound(samples.begin),
                missed_.lower_bound(samples.begin + samples.count));
}

std::vector<WorkerId> StepDeadlines::overdue(Time now) const {
  std::vector<WorkerId> found;
  for (const auto& [id, deadline] : deadlines()) {
    if (deadline <= now) found.push_back(id);
  }
  return found;
}

std::optional<Time> StepDeadlines::next_after(Time now) const {
  std::optional<Time> next;
  for (const auto& [id, deadline] : deadlines()) {
    if (deadline > now) next = std::min(next.value_or(deadline), deadline);
  }
  return next;
}

// Nothing predicts a step before the run's first push.
std::map<WorkerId, Time> StepDeadlines::deadlines() const {
  const Duration longest = longest_prediction();
  if (longest == Duration{}) return {};
  std::map<WorkerId, Time> found;
  for (const auto& [id, worker] : workers_) {
    if (worker.released) found[id] = *worker.released + timeout(worker, longest);
  }
  return found;
}

Duration StepDeadlines::longest_prediction() const {
  Duration longest{};
  for (const auto& [id, worker] : workers_) longest = std::max(longest, worker.prediction);
  return longest;
}

Duration StepDeadlines::timeout(const Worker& worker, Duration longest) const {
  const Duration prediction =
      worker.recent.empty() ? kFirstStepOverLongest * longest : worker.prediction;
  const auto samples = missed_.find(worker.position);
  const Duration missed =
      std::max(worker.missed, samples == missed_.end() ? Duration{} : samples->second);
  return std::max(kTimeoutOverPrediction * prediction + kSchedulingJitter, 2 * missed);
}

}  // namespace paceline::parameter_server
