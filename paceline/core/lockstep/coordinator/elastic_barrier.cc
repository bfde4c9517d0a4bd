#include "paceline/core/lockstep/coordinator/elastic_barrier.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

// An operating system may keep any process from its core for that long.
constexpr Duration kLeastJitter = std::chrono::milliseconds(50);
constexpr double kWarmUpSeconds = 5;          // Allowance for the first steps of a worker.
constexpr double kUnknownSlowdown = 10;       // Allowance for a worker that is not measured yet.
constexpr std::uint64_t kStepsToMeasure = 4;  // sync::StepTimer has noticed a new speed by then.
constexpr double kLongStall = 3;              // relative to the wait at the full price
constexpr double kLeastCaution = 0.25;
constexpr double kForEver = 1e6;  // seconds
constexpr std::size_t kMaxStalls = 64;
constexpr std::size_t kMaxSubstitutes = 16;

double longest_work(const Holdup& holdup) {
  double seconds = 0;
  for (const auto& [worker, worked] : holdup.ready) seconds = std::max(seconds, worked);
  return seconds;
}

}  // namespace

ElasticBarrier::ElasticBarrier(const Situation& situation, const Plan& plan,
                               const CatchUp& catch_up, Members& members, Outbox& out,
                               RunStats& stats)
    : situation_(situation),
      plan_(plan),
      catch_up_(catch_up),
      members_(members),
      out_(out),
      stats_(stats),
      jitter_(kLeastJitter) {}

// ---- the deadline ----

bool ElasticBarrier::is_overdue(std::optional<Holdup> holdup) {
  const Time now = out_.now();
  if (!holdup || holdup->ready.empty() || holdup->awaited.empty()) {
    wait_.reset();
    return false;
  }
  if (!wait_ || wait_->holdup != *holdup) wait_ = {std::move(*holdup), now};
  const Time earliest = wait_->since + jitter_;
  if (now >= earliest && !wait_->deadline) {
    wait_->deadline = earliest + from_seconds(std::min(patience(wait_->holdup), kForEver));
  }
  const Time deadline = wait_->deadline.value_or(earliest);
  if (now >= deadline) return true;
  if (wakes_ <= now || deadline < wakes_) out_.emit(SetTimer{TimerId::Wake, wakes_ = deadline});
  return false;
}

// Returns the seconds until the worker's vector arrives in a usual step.
std::optional<double> ElasticBarrier::predicted(WorkerId worker) const {
  const std::optional<sync::StepTime> time = members_.step_time(worker);
  const auto share = plan_.shares.find(worker);
  if (!time || share == plan_.shares.end()) return std::nullopt;
  return time->of(share->second) + members_.link(worker).seconds(situation_.bytes(plan_.encoding));
}

// Returns the seconds that a healthy worker may still need.
double ElasticBarrier::expected(WorkerId worker, const Holdup& holdup, double stretch) const {
  const Presence& presence = *members_.find(worker);
  if (presence.standing == Standing::Recalled || presence.is_leaving) return HUGE_VAL;
  if (presence.has_left_loop()) return 0;
  // A worker that is late whenever it comes back has become slow. Only waiting can measure that.
  const auto record = records_.find(worker);
  if (record != records_.end() && record->second.is_relapse &&
      stats_.workers[worker.value].steps < record->second.steps + kStepsToMeasure) {
    return 2 * to_seconds(record->second.away);
  }
  const double worked = longest_work(holdup);
  if (!members_.step_time(worker)) return kWarmUpSeconds + kUnknownSlowdown * worked;
  if (presence.standing == Standing::Follows) return catch_up_.seconds_left(worker);
  // The others have a round of work left while they wait for a merge.
  const double round = static_cast<double>(plan_.steps) * plan_.step_seconds;
  if (holdup.merge_bytes > 0) return round + members_.link(worker).seconds(holdup.merge_bytes);
  const double step = std::max(predicted(worker).value_or(0), plan_.step_seconds);
  if (!holdup.is_in_step) return std::max({step, round, catch_up_.copy_seconds(worker)});
  const std::optional<Candidate> own = members_.candidate(worker, situation_.batch);
  const auto share = plan_.shares.find(worker);
  const double resize =
      own && share != plan_.shares.end() ? own->seconds_to_take(share->second) : 0;
  return std::max(0.0, stretch * step + resize - worked);
}

// If the ready workers have needed longer than usual, the step is long for everybody.
double ElasticBarrier::patience(const Holdup& holdup) const {
  double stretch = 1;
  double price = 0;
  std::vector<Candidate> ready;
  std::vector<sync::Capability> substitutes;
  for (const auto& [worker, worked] : holdup.ready) {
    const std::optional<Candidate> candidate = members_.candidate(worker, situation_.batch);
    if (!candidate || !predicted(worker)) continue;
    stretch = std::max(stretch, worked / *predicted(worker));
    ready.push_back(*candidate);
    substitutes.push_back({*candidate->time, candidate->capacity});
  }
  const std::optional<sync::Shares> shares = sync::divide(situation_.batch, substitutes);
  if (!shares) return HUGE_VAL;
  for (std::size_t w = 0; w < ready.size(); ++w) {
    price = std::max(price, ready[w].seconds_to_take(shares->samples[w]));
  }
  // The repeat may stall too, as often as the steps so far.
  const double attempts = 1 + static_cast<double>(stats_.split->repeated_steps) /
                                  static_cast<double>(stats_.version + kStepsToMeasure);
  if (holdup.is_in_step) price += attempts * stretch * plan_.step_seconds;
  double due = 0;
  for (const WorkerId worker : holdup.awaited) {
    due = std::max(due, expected(worker, holdup, stretch));
    price += catch_up_.price(worker);
  }
  // A second of waiting loses only what the substitutes could train in it.
  return due + caution_ * price * std::max(1.0, shares->seconds / plan_.step_seconds);
}

// ---- late workers ----

void ElasticBarrier::excuse(const Holdup& holdup) {
  const Time now = out_.now();
  const Time since = wait_ && wait_->holdup == holdup ? wait_->since : now;
  Stall stall{.at = since - stats_.started, .step = stats_.version};
  stall.cost = (now - since + from_seconds(longest_work(holdup))) / std::ssize(holdup.awaited);
  for (const auto& [worker, worked] : holdup.ready) {
    stats_.workers[worker.value].late.stood_in += holdup.awaited.size();
    stats_.workers[worker.value].waited += now - since;
    if (stall.substitutes.size() < kMaxSubstitutes) stall.substitutes.push_back(worker);
  }
  std::vector<Stall>& stalls = stats_.split->stalls;
  for (const WorkerId worker : holdup.awaited) {
    Presence& presence = *members_.find(worker);
    WorkerStats& stats = stats_.workers[worker.value];
    const bool is_relapse = records_.contains(worker) && records_[worker].steps == stats.steps;
    records_[worker] = {since, now - since, stats.steps, is_relapse};
    presence.standing = Standing::Late;
    out_.send(worker_node(worker), protocol::RollCall{members_.assign_round(worker)});
    out_.log(Level::Info, cat("worker ", worker, " is late at step ", stall.step,
                              ", and the others go on without it"));
    stats.state = WorkerStats::State::Late;
    stats.share = 0;
    ++stats.late.stalls;
    stats.late.cost += stall.cost;
    stall.worker = worker;
    if (stalls.size() >= kMaxStalls) stalls.erase(stalls.begin());
    stalls.push_back(stall);
  }
  wait_.reset();
}

void ElasticBarrier::recall(WorkerId worker) {
  Presence& presence = *members_.find(worker);
  if (presence.standing == Standing::Late) out_.send(worker_node(worker), protocol::Abandon{0});
  presence.standing = Standing::Recalled;
}

void ElasticBarrier::reported(WorkerId worker) {
  Presence& presence = *members_.find(worker);
  if (!presence.is_idle()) return;
  WorkerStats& stats = stats_.workers[worker.value];
  if (presence.standing == Standing::Late || presence.standing == Standing::Recalled) {
    presence.standing = Standing::Back;
    stats.state = WorkerStats::State::CatchingUp;
  }
  const auto found = records_.find(worker);
  if (found == records_.end() || !found->second.away_since) return;
  Record& record = found->second;
  record.away = out_.now() - *std::exchange(record.away_since, std::nullopt);
  stats.late.away += record.away;
  for (Stall& stall : stats_.split->stalls) {
    if (stall.worker == worker && !stall.away) stall.away = record.away;
  }
  // Going on has paid only if the worker has stayed away for as long again.
  const Duration missed_by = record.away - record.waited;
  jitter_ = missed_by < record.waited ? jitter_ + missed_by : std::max(kLeastJitter, jitter_ / 2);
  const bool was_long = caution_ * to_seconds(record.away) > kLongStall * to_seconds(record.waited);
  caution_ = was_long ? std::max(kLeastCaution, caution_ / 2) : std::min(1.0, 2 * caution_);
}

std::set<WorkerId> ElasticBarrier::late() const {
  const std::vector<WorkerId> behind = members_.behind();
  std::set<WorkerId> found(behind.begin(), behind.end());
  for (const auto& [worker, record] : records_) {
    if (record.away_since && out_.now() - *record.away_since < kLongestStall) found.insert(worker);
  }
  return found;
}

}  // namespace paceline::core::lockstep
