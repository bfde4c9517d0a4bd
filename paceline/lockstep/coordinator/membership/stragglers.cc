#include "paceline/lockstep/coordinator/membership/stragglers.h"

#include <algorithm>
#include <cmath>
#include <utility>
#include <vector>

#include "paceline/base/check.h"

namespace paceline::lockstep {
namespace {

// Shortest timeout. A busy operating system may keep a healthy process from its core for this long.
constexpr Duration kMinJitter = std::chrono::milliseconds(50);
// Only a takeover shows that the jitter is too large, and a large jitter prevents takeovers. So it
// expires when both of these have passed without one. Learning it again then costs little.
constexpr Duration kJitterLifetime = std::chrono::minutes(1);
constexpr std::uint64_t kJitterSteps = 100;
constexpr double kWarmUpSeconds = 5;     // Allowance for the first steps of a worker.
constexpr double kAuditSeconds = 1;      // Allowance for copying weights and restarting a loader.
constexpr double kSlowerCompiler = 3;    // Allowance relative to the longest warm-up so far.
constexpr double kUnknownSlowdown = 10;  // Allowance for a worker that is not measured yet.
constexpr std::uint64_t kStepsToMeasure = 4;  // sync::StepTimer has noticed a new speed by then.
// A stall counts as long if it lasts this many times the wait at a caution of 1.
constexpr double kLongStall = 3;
constexpr double kMinCaution = 0.25;
// Shortest timeout if the step would count without the worker's samples, which changes the result.
constexpr double kIncompleteStepSeconds = 2;
constexpr double kForEver = 1e6;  // seconds
constexpr std::size_t kMaxSubstitutes = 16;

double longest_work(const Wait& wait) {
  double seconds = 0;
  for (const auto& [worker, worked] : wait.ready) seconds = std::max(seconds, worked);
  return seconds;
}

}  // namespace

Stragglers::Stragglers(const RunState& run, const Job& job, const Replication& replication)
    : run_(run), job_(job), replication_(replication), jitter_(kMinJitter) {}

// ---- the deadline ----

bool Stragglers::is_overdue(std::optional<Wait> wait) {
  const Time now = run_.out.now();
  if (!wait || wait->ready.empty() || wait->awaited.empty()) {
    timer_.reset();
    return false;
  }
  if (!timer_ || timer_->wait != *wait) {
    if (now >= expiry_.time && run_.progress.step() >= expiry_.step) jitter_ = kMinJitter;
    const bool goes_on = timer_ && !timer_->wait.is_in_step && timer_->wait.place == wait->place;
    timer_ = {std::move(*wait), now, goes_on ? timer_->first_since : now};
  }
  const Time earliest = timer_->since + jitter_;
  if (now >= earliest && !timer_->deadline) {
    const bool loses_samples = timer_->wait.is_in_step && job_.script.auditing.may_count;
    const double shortest = loses_samples ? kIncompleteStepSeconds : 0;
    timer_->deadline =
        earliest + from_seconds(std::clamp(timeout(timer_->wait), shortest, kForEver));
  }
  const Time deadline = timer_->deadline.value_or(earliest);
  if (now >= deadline) return true;
  if (wakes_ <= now || deadline < wakes_)
    run_.out.emit(core::SetTimer{core::TimerId::Wake, wakes_ = deadline});
  return false;
}

// Returns the seconds until the worker's vector arrives in a usual step.
std::optional<double> Stragglers::predicted(WorkerId worker, const Wait& wait) const {
  const std::optional<sync::StepTime> time = run_.step_times.of(worker);
  const auto share = job_.plan.shares.find(worker);
  if (!time || share == job_.plan.shares.end()) return std::nullopt;
  const double load =
      wait.loads.contains(worker) ? wait.loads.at(worker) : static_cast<double>(share->second);
  return time->fixed + time->per_sample * load +
         run_.links.of(worker).seconds(job_.planner_input.bytes(job_.plan.encoding));
}

// Whether the worker's speed is unknown, and the others can go on without repeating anything.
bool Stragglers::is_optional(WorkerId worker, const Wait& wait) const {
  const bool has_begun = wait.audit_seconds || !job_.is_at_start(run_.progress);
  return has_begun && !wait.is_in_step && wait.merge_bytes == 0 &&
         !job_.planner_input.user.wants_all_workers() && job_.script.auditing.is_possible &&
         !run_.step_times.of(worker);
}

// Returns the seconds that a healthy worker may still need.
double Stragglers::expected(WorkerId worker, const Wait& wait, double stretch) const {
  const Member& member = run_.roster.at(worker);
  if (member.state == MemberState::Recalled || member.is_leaving) return HUGE_VAL;
  if (member.has_left_loop()) return 0;
  const double link = run_.links.of(worker).seconds(job_.planner_input.bytes(job_.plan.encoding));
  // After the Commit, the mean is on its way to the worker. If the others went on, they would train
  // alone while it is measured, and it would then need a state transfer.
  if (is_optional(worker, wait)) {
    const double waited = to_seconds(run_.out.now() - timer_->first_since);
    const double after_commit = 2 * link + replication_.copy_seconds(worker);
    return kGraceSeconds - waited + (wait.audit_seconds ? 0 : after_commit);
  }
  // The worker was late twice without a step in between, so it has probably become slow. The run
  // can measure its new speed only if it waits for a few of its steps.
  const auto record = records_.find(worker);
  if (record != records_.end() && record->second.is_repeated &&
      run_.step_times.steps(worker) < record->second.steps + kStepsToMeasure) {
    return 2 * to_seconds(record->second.away);
  }
  const double worked = longest_work(wait);
  const double compiling = kSlowerCompiler * run_.step_times.warm_up_seconds();
  if (!run_.step_times.of(worker)) return kWarmUpSeconds + compiling + kUnknownSlowdown * worked;
  if (wait.audit_seconds) return kAuditSeconds + compiling + link + 2 * *wait.audit_seconds;
  if (member.state == MemberState::Replays) return replication_.replay.seconds_left(worker);
  const auto share = job_.plan.shares.find(worker);
  const Candidate own = run_.step_times.describe(worker, job_.planner_input.batch);
  double resize = 0;
  // A new part size may make the script compile again. The run learns that cost from the worker's
  // second size, so for that size it allows a whole warm-up.
  if (share != job_.plan.shares.end()) {
    const std::uint64_t size = share->second;
    const bool is_second = own.resizes.sizes().size() == 1 && own.resizes.sizes().front() != size;
    resize = is_second ? compiling : own.seconds_to_take(size);
  }
  // A worker's first real steps take longer than its dry runs, because the first update allocates
  // the optimizer's state.
  if (run_.step_times.steps(worker) < kStepsToMeasure)
    resize += job_.planner_input.user.wants_all_workers() ? kWarmUpSeconds : kGraceSeconds;
  // The others have a round of work left while they wait for a merge.
  const double round = static_cast<double>(job_.round_steps()) * job_.plan.step_seconds;
  if (wait.merge_bytes > 0) return round + resize + run_.links.of(worker).seconds(wait.merge_bytes);
  const double step = std::max(predicted(worker, wait).value_or(0), job_.plan.step_seconds);
  if (!wait.is_in_step) return std::max({step + resize, round, replication_.copy_seconds(worker)});
  return std::max(0.0, stretch * step + resize - worked);
}

// Returns the seconds, beyond the jitter, after which the awaited workers are late. It is infinite
// if the run cannot go on without them. stragglers.h explains the formula.
//
// If the ready workers have needed longer than predicted, the batch is probably expensive for
// everybody. `stretch` scales the predictions by that factor.
double Stragglers::timeout(const Wait& wait) const {
  double due = 0;
  const auto can_skip = [&](WorkerId worker) { return is_optional(worker, wait); };
  const bool awaits_audit = wait.audit_seconds && !wait.is_in_step && wait.merge_bytes == 0;
  if (awaits_audit || std::ranges::all_of(wait.awaited, can_skip)) {
    for (const WorkerId worker : wait.awaited) due = std::max(due, expected(worker, wait, 1));
    return due;
  }
  double stretch = 1;
  double price = 0;
  std::vector<Candidate> ready;
  std::vector<sync::Capability> substitutes;
  for (const auto& [worker, worked] : wait.ready) {
    const std::optional<Candidate> candidate = run_.candidate(worker, job_.planner_input.batch);
    if (!candidate || !predicted(worker, wait)) continue;
    stretch = std::max(stretch, worked / *predicted(worker, wait));
    ready.push_back(*candidate);
    substitutes.push_back({*candidate->time, candidate->capacity});
  }
  const std::optional<sync::Shares> shares = sync::divide(job_.planner_input.batch, substitutes);
  if (!shares) return HUGE_VAL;
  for (std::size_t w = 0; w < ready.size(); ++w) {
    price = std::max(price, ready[w].seconds_to_take(shares->samples[w]));
  }
  // The repeated step may be aborted too. The share of aborted steps so far estimates how often.
  const double attempts = 1 + static_cast<double>(run_.progress.repeats()) /
                                  static_cast<double>(run_.progress.step() + kStepsToMeasure);
  if (wait.is_in_step) price += attempts * stretch * job_.plan.step_seconds;
  for (const WorkerId worker : wait.awaited) {
    due = std::max(due, expected(worker, wait, stretch));
    price += replication_.recovery_seconds(worker);
  }
  // Without the straggler, the others train more slowly than the plan. At half the speed, a second
  // of waiting loses only half a second of progress, so the run waits twice as long.
  price *= std::max(1.0, shares->seconds / job_.plan.step_seconds);
  return due + caution_ * (price + wait.regroup_seconds);
}

// ---- stragglers ----

void Stragglers::begin_stall(const Wait& wait) {
  const Time now = run_.out.now();
  PACELINE_CHECK(!wait.awaited.empty(), "somebody is late");
  const Time since = timer_ && timer_->wait == wait ? timer_->since : now;
  expiry_ = {since + kJitterLifetime, run_.progress.step() + kJitterSteps};
  const Time real_since = run_.out.real_time() - (now - since);
  core::Stall stall{.at = real_since - run_.progress.started(), .step = run_.progress.step()};
  const Duration lost_work = wait.is_in_step ? from_seconds(longest_work(wait)) : Duration{};
  stall.cost = (now - since + lost_work) / std::ssize(wait.awaited);
  for (const auto& [worker, worked] : wait.ready) {
    run_.metrics.count_wait(worker, now - since, wait.awaited.size());
    if (stall.substitutes.size() < kMaxSubstitutes) stall.substitutes.push_back(worker);
  }
  for (const WorkerId worker : wait.awaited) {
    const std::uint64_t steps = run_.step_times.steps(worker);
    const bool is_repeated = records_.contains(worker) && records_[worker].steps == steps;
    records_[worker] = {since, real_since, now - since, steps, is_repeated};
    stall.worker = worker;
    run_.metrics.begin_stall(stall);
  }
  timer_.reset();
}

void Stragglers::reported(WorkerId worker) {
  const Member& member = run_.roster.at(worker);
  if (!member.is_idle()) return;
  if (member.state == MemberState::Back) run_.metrics.set_state(worker, Metrics::State::CatchingUp);
  const auto found = records_.find(worker);
  if (found == records_.end() || !found->second.away_since) return;
  Record& record = found->second;
  record.away = run_.out.now() - *std::exchange(record.away_since, std::nullopt);
  run_.metrics.end_stall(worker, run_.out.real_time() - record.real_since);
  // Adapt the timeout. If the worker was back before twice the wait had passed, the run gave up too
  // early, so the jitter grows by the missing time. After a long stall the wait was wasted, so the
  // caution halves.
  const Duration missed_by = record.away - record.waited;
  jitter_ = missed_by < record.waited ? jitter_ + missed_by : std::max(kMinJitter, jitter_ / 2);
  const bool was_long = caution_ * to_seconds(record.away) > kLongStall * to_seconds(record.waited);
  caution_ = was_long ? std::max(kMinCaution, caution_ / 2) : std::min(1.0, 2 * caution_);
}

std::set<WorkerId> Stragglers::late() const {
  const std::vector<WorkerId> behind = run_.roster.behind();
  std::set<WorkerId> found(behind.begin(), behind.end());
  for (const auto& [worker, record] : records_) {
    if (record.away_since && run_.out.now() - *record.away_since < kMaxStall) found.insert(worker);
  }
  return found;
}

}  // namespace paceline::lockstep
