#include "paceline/lockstep/coordinator/planning/accounting.h"

#include <algorithm>

#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::core::lockstep {

// Updates what the budget knows about the remaining run. The budget is waived if the user forces a
// mode, or if there is no main worker alone with which to compare the run.
void Accounting::look_ahead() {
  const WorkerId id = run_.roster.main();
  const Member* const main = run_.roster.find(id);
  const protocol::Enroll& script = job_.script;
  if (const auto time = run_.step_times.of(id)) main_time_ = time;
  const bool is_timed = main_time_ || job_.plan.shares.empty() || job_.plan.shares.contains(id);
  const bool has_baseline = main != nullptr && main->script.capacity >= script.units && is_timed;
  job_.budget.waive(job_.planner_input.user.wants_all_workers() || !has_baseline);
  const std::uint64_t end = job_.next_end(run_.progress.loop());
  job_.budget.look_ahead(main_time_.value_or(sync::StepTime{}).of(script.units),
                         real(end - std::min(end, run_.progress.step())));
}

Accounting::Totals Accounting::totals() const {
  const Member* const main = run_.roster.find(run_.roster.main());
  const std::uint64_t own = main && main->report ? main->report->alone.own_nanoseconds : 0;
  return {run_.out.now(), run_.progress.batches(), run_.roster.main(),
          to_seconds(duration_of(own))};
}

void Accounting::begin_rounds() { recorded_ = recorded_.value_or(totals()); }

bool Accounting::is_main_alone(const Plan& plan) const {
  return plan.shares.size() == 1 && plan.shares.contains(run_.roster.main());
}

void Accounting::record(const ClosedRound& closed) {
  look_ahead();
  const Totals now = totals();
  const Totals before = std::exchange(recorded_, now).value_or(now);
  const bool is_alone = is_main_alone(job_.plan) && run_.roster.behind().empty();
  // A script may compile each of its first sizes, which says nothing about later steps.
  const bool is_new =
      std::exchange(parts_, closed.parts) != closed.parts && job_.activity() == Activity::Trial;
  // Only a typical round shows whether the plan gains time. The first round of a plan includes its
  // state transfers. The round after an audit includes corrections of the stopwatch.
  // While its group forms, a plan takes a slower route.
  const bool is_usual = !is_alone && !closed.is_audit && !job_.planner_input.backends.is_forming;
  const bool was_usual = std::exchange(was_usual_, is_usual);
  const bool tests_plan = was_usual && is_usual && !is_new;
  // After a restart or a change of the main script, its stopwatch is reset, so this interval
  // cannot be measured.
  if (job_.budget.is_waived() || now.main != before.main || now.own < before.own / 2) return;
  const sync::StepTime time = main_time_.value_or(sync::StepTime{});
  const double saved = time.per_sample * closed.others.positions + time.fixed * closed.others.steps;
  TimeBudget::Interval interval{.elapsed = to_seconds(now.at - before.at),
                                .alone = now.own - before.own + saved,
                                .steps = real(now.batches - std::min(now.batches, before.batches))};
  // Paceline's own overhead in a step is the same under every plan, so it does not count as a loss.
  // With tiny steps or short epochs it would use up the credit, and the budget would refuse all
  // plans for ever.
  constexpr double kOwnSeconds = 0.003;
  constexpr double kOwnShare = 0.05;  // of a step
  const double own_work = std::max(kOwnSeconds, kOwnShare * job_.budget.step_alone());
  if (is_alone)
    interval.elapsed -=
        std::clamp(interval.elapsed - interval.alone, 0.0, own_work * interval.steps);
  // A lone worker waits only briefly for others, so a long loss means that the run was frozen.
  constexpr double kLongestLoss = 2;  // seconds
  if (is_alone && !was_usual)
    interval.elapsed = std::min(interval.elapsed, interval.alone + kLongestLoss);
  if (tests_plan && main_time_)
    interval.expected_gain = job_.budget.step_alone() - job_.plan.step_seconds;
  job_.budget.record(interval);
}

// Returns the time for which the run stands still until the plan's workers have its replica.
double Accounting::entry_seconds(const Plan& plan, std::span<const Candidate> candidates) const {
  if (std::ranges::none_of(candidates, &Candidate::has_weights) || job_.is_at_start(run_.progress))
    return 0;
  Candidates workers(candidates.begin(), candidates.end());
  double snapshot = 0;
  for (Candidate& worker : workers) {
    if (!plan.shares.contains(worker.id) || worker.has_weights) continue;
    // A straggler's return is a part of the plan's running costs, which the budget measures.
    const bool returns = job_.planner_input.late.contains(worker.id) && !worker.is_on_trial;
    worker.has_weights = worker.has_optimizer = returns;
    if (!main_time_) worker.time.reset();  // The credit lacks its steps, so only seconds count.
    if (!returns) snapshot = to_seconds(replication_.snapshots.cost());
  }
  // A main worker that is idle needs a transfer after each epoch. Only the epochs that will surely
  // come count here. The guessed ones grow with the run, so the credit would never cover them.
  PlannerInput planner_input = job_.planner_input;
  if (job_.script.last_step == 0) planner_input.steps_left = real(job_.script.epoch_steps);
  const Estimator estimator(planner_input, workers);
  return snapshot + CostModel::of(plan.mode, estimator)->change_seconds(plan);
}

// Returns the average seconds in each step that the plan loses at the ends of epochs. Returns null
// if one of its workers costs more there than it saves during the epoch.
//
// In a script's own loop, each worker validates after an epoch, and a slow worker takes longer. The
// others wait for it, or they pay for a takeover, and lack its help until it is back.
std::optional<double> Accounting::upkeep(const Plan& plan) const {
  const bool takes_over = run_.options.takes_over && !run_.findings.must_wait();
  double all_shares = 0;
  for (const auto& [worker, share] : plan.shares) all_shares += real(share);
  double longest = 0;
  for (const auto& [worker, share] : plan.shares) {
    double lost =
        run_.step_times.delay_between_epochs(worker, run_.roster.main(), job_.script.units);
    if (lost == 0) continue;
    const double part = real(share) / all_shares;
    if (takes_over) lost = std::min(lost, 2 * replication_.price(worker) + part * lost);
    lost /= real(job_.script.epoch_steps);
    if (lost * (1 - part) > plan.step_seconds * part) return std::nullopt;
    longest = std::max(longest, lost);
  }
  return longest + audits_.upkeep(plan);
}

std::optional<Refusal> Accounting::refusal(const Plan& plan,
                                           std::span<const Candidate> candidates) const {
  if (job_.budget.is_waived() || is_main_alone(plan)) return std::nullopt;
  const bool is_new = std::ranges::any_of(
      plan.shares, [&](const auto& share) { return !job_.plan.shares.contains(share.first); });
  // No audit can cover the last step, so a run that trains alone does not begin to share there.
  const bool begins_sharing = job_.plan.shares.size() == 1 && plan.shares.size() > 1;
  if (begins_sharing && job_.planner_input.steps_left <= 1) return Refusal::FewSteps;
  TimeBudget::Request request{.cost = is_new ? entry_seconds(plan, candidates) : 0};
  if (!main_time_ && request.cost == 0) return std::nullopt;
  if (!main_time_)
    return job_.budget.refusal(request) ? std::optional(Refusal::NoCredit) : std::nullopt;
  if (request.cost > 0) request.payback_steps = job_.planner_input.steps_left;
  // The upkeep decides about a running plan only when an epoch begins. A worker can then leave
  // without a further audit, and a load peak inside an epoch does not drive it out. A trial's
  // estimates are too rough for this, unless dry runs have calibrated its new workers.
  const std::uint64_t epoch_steps = job_.script.epoch_steps;
  const bool begins_epoch = run_.progress.step() + epoch_steps == run_.progress.loop().until;
  if (epoch_steps > 0 && (is_new || begins_epoch) &&
      (request.cost > 0 || !needs_trial(plan, candidates))) {
    const std::optional<double> seconds = upkeep(plan);
    if (!seconds) return Refusal::Upkeep;
    request.upkeep = *seconds;
  }
  request.cost += audits_.first_cost(plan);
  request.reserve = audits_.last_cost(plan);
  request.gain = job_.budget.step_alone() - plan.step_seconds;
  const std::optional<Refusal> refusal = job_.budget.refusal(request);
  // With a known last step, the credit already includes the allowance of all remaining steps.
  return refusal == Refusal::NoCredit && job_.script.last_step > 0 ? Refusal::FewSteps : refusal;
}

}  // namespace paceline::core::lockstep
