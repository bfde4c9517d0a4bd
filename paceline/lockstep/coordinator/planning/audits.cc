#include "paceline/lockstep/coordinator/planning/audits.h"

#include <algorithm>
#include <utility>

namespace paceline::lockstep {
namespace {

// Bonus for the main worker in the choice of the reference worker. The user sees the main script's
// losses, so that script should train unless another worker is clearly faster.
constexpr double kMainBonus = 1.25;
constexpr const char* kCannotAudit = "it lacks the script's DataLoader or optimizer";
constexpr const char* kOftenLate = "its workers were late repeatedly";
constexpr const char* kLateAtEnd = "a late worker has missed the last audit";
constexpr const char* kTooSlow = "its other workers have become too slow";
constexpr const char* kTooLarge = "no worker can compute a whole batch at once";

audit::Choices audit_choices(const UserChoices& user) {
  return {.is_exact = user.is_exact, .must_split = user.must_split, .offers_exact = !user.merges};
}

bool holds_batch(const protocol::Enroll& script) {
  return script.capacity >= script.global_batch && !script.auditing.has_sub_batches;
}

bool shares_steps(const Plan& plan) {
  return std::ranges::count_if(plan.shares, [](const auto& share) { return share.second > 0; }) > 1;
}

// In a script's own loop, the other workers make one step of an audit without the fastest one. That
// step is slow if the fastest one usually computes most of the batch.
bool has_costly_audits(const Plan& plan, const protocol::Enroll& script) {
  const auto is_dominant = [&](const auto& share) {
    return 5 * share.second >= 3 * script.global_batch;
  };
  return shares_steps(plan) && !script.auditing.can_add_dry_runs &&
         std::ranges::any_of(plan.shares, is_dominant);
}

// Whether a takeover has ended the sharing before an audit could cover the last shared steps.
bool is_cut_off(const core::LockstepStats& stats, const AuditSchedule& schedule) {
  const std::optional<protocol::Range>& shared = stats.audits.shared;
  return shared && !schedule.covers(shared->begin + shared->count) && !stats.stalls.empty() &&
         stats.stalls.back().step >= shared->begin;
}

}  // namespace

Audits::Audits(RunState& run, const Job& job)
    : run_(run),
      job_(job),
      judge_(job.script, *run.stats.lockstep, audit_choices(job.planner_input.user)) {}

// ---- what the run learns ----

void Audits::take(const protocol::Finding& finding) {
  // The statistics of a lost coordinator may be older than its last audit.
  protocol::PartRule rule = run_.progress.rule();
  if (finding.effect != protocol::Finding::Effect::Sliced ||
      rule.audit_result != protocol::AuditResult::None)
    return;
  for (const protocol::AuditResult passed :
       {protocol::AuditResult::Mean, protocol::AuditResult::Sum}) {
    if (finding.number == static_cast<std::uint64_t>(passed)) rule.audit_result = passed;
  }
  run_.progress.set_rule(rule);
}

void Audits::take(WorkerId worker, const protocol::Sketch& sketch) {
  const std::uint64_t positions = attempt_ ? attempt_->take(worker, sketch) : 0;
  if (positions == 0) return;
  run_.step_times.observe(worker, positions, sketch);
  schedule_.note_reader(worker);
}

void Audits::forget(WorkerId worker) {
  if (!attempt_ || attempt_->drop(worker)) return;
  // A retry counts towards the audit's limit only if the worker's speed was known. A newcomer may
  // just be slow, and the next plan will allow for that.
  if (run_.step_times.of(worker)) apply(judge_.retry(kOftenLate));
  restart();
}

std::vector<protocol::Finding> Audits::review() {
  if (!attempt_) return {};
  const bool may_overflow = std::ranges::any_of(
      run_.roster.all(), [](const auto& member) { return member.second.script.scales_loss; });
  const std::optional<audit::AuditDecision> decision =
      judge_.judge(*attempt_, steps_.begin, may_overflow);
  if (!decision) return {};
  return apply(*decision);
}

bool Audits::explains_drift() const {
  return attempt_ && !stats_.shared && !job_.planner_input.user.must_split;
}

std::vector<protocol::Finding> Audits::apply(audit::AuditDecision decision) {
  using enum audit::AuditDecision::Next;
  run_.metrics.count_audit(decision.audit_result, decision.warning, decision.limit);
  if (decision.next == Control) attempt_->add_controls();
  if (decision.next == Extend) attempt_->extend();
  if (decision.next == Enlarge) attempt_->enlarge();
  if (decision.next < Retry) return {};
  if (decision.next == End) {
    // A background audit has compared no two workers, and the first audit of many workers has left
    // out the reference worker. So another audit must follow.
    schedule_.require(attempt_ && (is_background() ||
                                   (attempt_->team().has_many() && attempt_->team().is_first)));
    const Time now = run_.out.now();
    schedule_.end(std::max(run_.progress.step(), steps_.begin + 1), now, now - began_,
                  !decision.warning.empty());
  }
  attempt_.reset();
  protocol::PartRule rule = run_.progress.rule();
  rule.audit_result = std::max(rule.audit_result, decision.audit_result);
  run_.progress.set_rule(rule);
  return std::move(decision.findings);
}

// ---- when ----

// A script that keeps its steps whole gets no further audit, in which another worker would train.
bool Audits::can_compare() const {
  const protocol::PartRule& rule = run_.progress.rule();
  const bool stays_whole = rule.multiple > 1 && rule.multiple >= job_.script.global_batch;
  return job_.script.auditing.is_possible && !stays_whole &&
         rule.audit_result < protocol::AuditResult::Differs;
}

// The reference worker's first step includes the warm-up, so only a second whole step shows the
// time of one machine. Many workers do not wait for that.
bool Audits::needs_whole_step(const Plan& plan) const {
  return plan.shares.size() <= kFewWorkers && !run_.step_times.of(*fastest(plan));
}

bool Audits::is_due(const Plan& plan, std::uint64_t step) const {
  if (!shares_steps(plan) || !exchanges_gradients(plan.mode) || !can_compare() || !fastest(plan))
    return false;
  return schedule_.is_required() || needs_whole_step(plan) || is_scheduled(step);
}

Needs::Audit Audits::needed_audit(const Plan& plan, std::uint64_t step) const {
  if (is_due(plan, step)) return Needs::Audit::InSteps;
  const bool lacks_first = shares_steps(plan) && can_compare() &&
                           run_.progress.rule().audit_result == protocol::AuditResult::None;
  return lacks_first || is_background() ? Needs::Audit::InBackground : Needs::Audit::None;
}

bool Audits::is_near_end(std::uint64_t step) const {
  const std::uint64_t end = job_.next_end(run_.progress.loop());
  return schedule_.is_near_end(job_.script, step, end, run_.out.now(), judge_.has_seen_rounding(),
                               has_costly_audits(job_.plan, job_.script));
}

// An epoch's last step may be too short for the audit passes.
bool Audits::may_be_short(std::uint64_t step) const {
  const protocol::Enroll& script = job_.script;
  return script.samples == 0 && script.epoch_steps > 1 && step + 1 == run_.progress.loop().until;
}

bool Audits::is_scheduled(std::uint64_t step) const {
  if (!schedule_.has_unaudited() || may_be_short(step)) return false;
  const std::uint64_t end = job_.next_end(run_.progress.loop());
  if (end > 0 && end < step + kFewSteps * kTrialSteps) return is_near_end(step);
  return schedule_.is_regular_due(step, run_.out.now());
}

// With short epochs, the gap between two audits grows during the run. The estimate therefore uses
// the gap after half of the remaining steps.
double Audits::gap() const {
  const protocol::Enroll& script = job_.script;
  if (!can_compare() || script.auditing.can_add_dry_runs) return HUGE_VAL;
  if (script.last_step > 0) return static_cast<double>(script.last_step);
  const auto half_of_rest = static_cast<std::uint64_t>(job_.planner_input.steps_left / 2);
  return static_cast<double>(
      AuditSchedule::gap_near_ends(script, run_.progress.step() + half_of_rest));
}

// Says whether the plan's other workers can make a step during the reference pass. That step may
// take `slowdown` times as long as the reference worker's whole step.
bool Audits::can_step_without(WorkerId reference, double slowdown) const {
  std::vector<sync::Capability> others;
  for (const auto& [worker, share] : job_.plan.shares) {
    const std::optional<sync::StepTime> time = run_.step_times.bound(worker);
    if (worker != reference && share > 0 && time && run_.roster.find(worker) != nullptr)
      others.push_back({*time, run_.roster.at(worker).script.capacity});
  }
  const std::optional<sync::Shares> shares = sync::divide(job_.planner_input.batch, others);
  const double whole =
      run_.step_times.bound(reference).value_or(sync::StepTime{}).of(job_.script.global_batch);
  return shares && (job_.planner_input.user.wants_all_workers() ||
                    shares->seconds <= slowdown * whole + kGraceSeconds);
}

bool Audits::order_last(const Plan& next) {
  const Plan& plan = job_.plan;
  if (!shares_steps(plan) || merges(plan.mode) || !can_compare() || !fastest(plan)) return false;
  const bool ends_sharing = next.shares.size() == 1 && !schedule_.covers(run_.progress.step());
  if (!schedule_.has_unaudited() || !ends_sharing) return false;
  schedule_.require(can_step_without(*fastest(plan), 1 / kMinSpeed));
  if (!schedule_.is_required()) run_.metrics.set_warning(judge_.give_up(kTooSlow).warning);
  return schedule_.is_required();
}

bool Audits::needs_barrier(std::uint64_t step) const {
  return is_background() ? !attempt_->complete().empty() : is_due(job_.plan, step);
}

bool Audits::keeps_plan(std::uint64_t step) const {
  if (is_background() || step != steps_.begin + steps_.count || !is_due(job_.plan, step))
    return false;
  return attempt_ ? !attempt_->is_handed_out() : needs_whole_step(job_.plan);
}

// ---- who does what ----

std::optional<WorkerId> Audits::fastest(const Plan& plan) const {
  std::optional<std::pair<double, WorkerId>> best;
  for (const auto& [worker, share] : plan.shares) {
    const Member* const member = run_.roster.find(worker);
    if (member == nullptr || share == 0 || !holds_batch(member->script)) continue;
    const std::optional<sync::StepTime> time = run_.step_times.of(worker);
    // The main worker's time is the baseline, so that worker trains until it is measured.
    const bool is_first = !has_shared() && worker == run_.roster.main();
    const double speed = time ? 1 / time->of(job_.script.global_batch) : is_first ? HUGE_VAL : 1e-9;
    const double merit = speed * (worker == run_.roster.main() ? kMainBonus : 1);
    if (!best || merit > best->first) best = {merit, worker};
  }
  return best ? std::optional(best->second) : std::nullopt;
}

audit::AuditTeam Audits::team_of(const Plan& plan, WorkerId reference) const {
  const sync::Batching& batch = job_.planner_input.batch;
  audit::AuditTeam team{
      .reference = reference,
      .capacity = batch.samples,
      .batch = batch,
      .can_add_dry_runs = job_.script.auditing.can_add_dry_runs,
      .audits_alone = job_.script.auditing.has_private_samples,
      .is_first = run_.progress.rule().audit_result == protocol::AuditResult::None};
  const std::optional<sync::StepTime> best = run_.step_times.of(reference);
  for (const auto& [worker, share] : plan.shares) {
    if (worker == reference || share == 0 || run_.roster.find(worker) == nullptr) continue;
    const std::optional<sync::StepTime> time = run_.step_times.of(worker);
    team.auditors.push_back({worker, time && best ? time->of(share) / best->of(share) : 0});
    team.capacity = std::min(team.capacity, run_.roster.at(worker).script.capacity);
  }
  std::ranges::stable_sort(team.auditors, {}, &audit::AuditTeam::Auditor::slowdown);
  return team;
}

// Divides the batch around the audit passes. The step has no shares if nobody is free to train it.
AuditStep Audits::step_for(audit::AuditOrders orders, WorkerId reference, bool may_share) const {
  AuditStep step{.orders = std::move(orders)};
  sync::Batching batch = job_.planner_input.batch;
  const auto is_free = [&](WorkerId id) {
    return job_.script.auditing.can_add_dry_runs || step.orders.at(id).tasks.empty();
  };
  std::vector<WorkerId> workers;
  std::vector<sync::Capability> abilities;
  for (const auto& [worker, order] : step.orders) {
    const std::optional<sync::StepTime> known = run_.step_times.bound(worker);
    sync::StepTime time = known.value_or(sync::StepTime{0, 1e-9});
    double pass_seconds = 0;
    for (const protocol::Audit::Task& task : order.tasks) pass_seconds += time.of(task.range.count);
    step.seconds =
        std::max(step.seconds, pass_seconds + (is_free(worker) ? time.of(batch.min_part) : 0));
    const protocol::Enroll& script = run_.roster.at(worker).script;
    const bool may_help = known && (may_share || (!is_free(reference) && holds_batch(script)));
    if (!is_free(worker) || (worker != reference && !may_help)) continue;
    time.fixed += pass_seconds;
    workers.push_back(worker);
    abilities.push_back({time, script.capacity});
  }
  if (!may_share) batch.min_part = batch.samples;
  const std::optional<sync::Shares> shares = sync::divide(batch, abilities);
  for (std::size_t w = 0; shares && w < workers.size(); ++w) {
    if (shares->samples[w] > 0) step.shares[workers[w]] = shares->samples[w];
  }
  step.seconds = shares ? std::max(step.seconds, shares->seconds) : HUGE_VAL;
  return step;
}

void Audits::begin(audit::AuditTeam team, std::uint64_t step) {
  attempt_.emplace(run_.progress.next_round(), std::move(team), judge_.wants_large_parts());
  steps_ = {step, 0};
  began_ = run_.out.now();
  schedule_.require(true);
}

// In a script's own loop, slower workers make the step during the reference pass. If they are too
// slow for that, an auditor makes this pass instead. Shared steps are worth a longer wait, because
// only a pass on the reference worker compares its script with the others.
AuditStep Audits::continue_attempt(std::uint64_t step) {
  const audit::AuditTeam& team = attempt_->team();
  const protocol::AuditResult result = run_.progress.rule().audit_result;
  const bool has_passed =
      result == protocol::AuditResult::Mean || result == protocol::AuditResult::Sum;
  const bool may_share =
      (schedule_.has_unaudited() || (team.has_many() && has_passed)) && !judge_.wants_large_parts();
  const WorkerId reference = team.reference;
  ++steps_.count;
  if (!team.can_add_dry_runs && may_be_short(step))
    return step_for(attempt_->empty_orders(), reference, may_share);
  const AuditStep next =
      step_for(audit::AuditAttempt(*attempt_).next_orders(), reference, may_share);
  const bool is_away = !team.can_add_dry_runs && !next.orders.at(reference).tasks.empty();
  const double slowdown = schedule_.has_unaudited() ? 1 / kMinSpeed : kFarSlower;
  if (is_away && (next.shares.empty() || !can_step_without(reference, slowdown)))
    attempt_->free_reference();
  return step_for(attempt_->next_orders(), reference, may_share);
}

std::optional<AuditStep> Audits::whole_step(WorkerId worker) const {
  if (!job_.plan.trains(worker) || !holds_batch(run_.roster.at(worker).script)) return std::nullopt;
  const double seconds = static_cast<double>(job_.plan.shares.size()) * job_.plan.step_seconds;
  return AuditStep{.shares = {{worker, job_.script.global_batch}}, .seconds = seconds};
}

std::optional<AuditStep> Audits::next_round(std::uint64_t step, bool is_at_barrier) {
  const Plan& plan = job_.plan;
  if (!shares_steps(plan)) return std::nullopt;
  const std::optional<WorkerId> reference = fastest(plan);
  if (!job_.script.auditing.is_possible)
    run_.metrics.set_warning(judge_.give_up(kCannotAudit).warning);
  if (!reference && can_compare() && schedule_.is_required())
    run_.metrics.set_warning(judge_.give_up(kTooLarge).warning);
  if (!is_at_barrier || !is_due(plan, step)) return std::nullopt;
  if (attempt_ && !keeps_plan(step)) apply(judge_.retry(kOftenLate));
  if (!schedule_.is_required() && !is_scheduled(step)) return whole_step(*reference);
  if (!attempt_) begin(team_of(plan, *reference), step);
  return continue_attempt(step);
}

void Audits::note_shared(std::uint64_t begin, std::uint64_t end) {
  if (end <= begin) return;
  if (!shares_steps(job_.plan)) {
    // The run does not wait for the late worker. If it returns, its next audit clears the warning.
    const bool is_missed = can_compare() && !job_.planner_input.user.merges && is_near_end(end - 1);
    if (is_missed && stats_.warning.empty() && is_cut_off(*run_.stats.lockstep, schedule_))
      run_.metrics.set_warning(judge_.give_up(kLateAtEnd).warning);
    return;
  }
  schedule_.note_shared(job_.plan.workers());
  if (stats_.shared) begin = std::min(begin, stats_.shared->begin);
  run_.metrics.set_shared({begin, end - begin});
}

// ---- audits in the background ----

// The main worker makes the real steps.
void Audits::begin_in_background(const Plan& plan, std::uint64_t step) {
  const WorkerId main = run_.roster.main();
  audit::AuditTeam team = team_of(plan, main);
  team.is_background = team.audits_alone = true;
  begin(std::move(team), step);
  if (!plan.trains(main) || !holds_batch(run_.roster.at(main).script))
    apply(judge_.give_up("the main worker cannot compute a whole batch at once"));
}

audit::AuditOrders Audits::background_orders() {
  return is_background() && !attempt_->is_handed_out() ? attempt_->next_orders()
                                                       : audit::AuditOrders();
}

bool Audits::cancel_background() {
  const bool was_background = is_background();
  if (was_background) apply(judge_.give_up("a worker of the audit was lost"));
  return was_background;
}

}  // namespace paceline::lockstep
