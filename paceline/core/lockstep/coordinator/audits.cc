#include "paceline/core/lockstep/coordinator/audits.h"

#include <algorithm>
#include <utility>

namespace paceline::core::lockstep {
namespace {

constexpr Duration kWarmUp = std::chrono::seconds(1);  // Usual spread of the scripts' first steps.
constexpr Duration kWaitIfForced = std::chrono::seconds(10);
constexpr double kMainBonus = 1.25;  // The main script prints its losses, so it wins a close race.
constexpr std::uint64_t kShortRun = 100;  // steps
constexpr double kVerySlow = 10;
constexpr const char* kOutOfSight = "it lacks the script's DataLoader or optimizer";
constexpr const char* kTooLarge = "no worker can compute a whole batch at once";

bool holds_batch(const protocol::Enroll& script) {
  return script.capacity >= script.units && !script.auditing.cuts_batches;
}

bool shares_steps(const Plan& plan) {
  return plan.shares.size() > 1 && plan.mode != protocol::Mode::Whole;
}

}  // namespace

Audits::Audits(RunState& run, const Job& job)
    : run_(run),
      job_(job),
      judge_(job.script, *run.stats.split,
             {job.situation.user.is_exact, job.situation.user.must_split}) {}

// ---- what the run learns ----

void Audits::take(WorkerId worker, const protocol::Finding& finding) {
  if (finding.effect == protocol::Finding::Effect::Evaluated && worker == run_.roster.main())
    schedule_.note_evaluation();
  // The statistics of a lost coordinator may be older than its last audit.
  protocol::PartRule rule = run_.progress.rule();
  if (finding.effect != protocol::Finding::Effect::Sliced ||
      rule.verdict != protocol::Verdict::None)
    return;
  for (const protocol::Verdict passed : {protocol::Verdict::Mean, protocol::Verdict::Sum}) {
    if (finding.number == static_cast<std::uint64_t>(passed)) rule.verdict = passed;
  }
  run_.progress.set_rule(rule);
}

void Audits::take(WorkerId worker, const protocol::Sketch& sketch) {
  const std::uint64_t positions = attempt_ ? attempt_->take(worker, sketch) : 0;
  if (positions > 0 && worker != attempt_->team().trainer)
    run_.step_times.observe_reading(worker, positions, duration_of(sketch.nanoseconds));
}

void Audits::forget(WorkerId worker) {
  apart_.level.erase(worker);
  if (apart_.trainer == worker) apart_.trainer.reset();
  if (attempt_ && (attempt_->awaits(worker) || attempt_->team().trainer == worker)) restart();
}

void Audits::restart() {
  attempt_.reset();
  schedule_.interrupt();
}

std::vector<protocol::Finding> Audits::review() {
  if (!attempt_ || (is_apart() && !apart_.is_over)) return {};
  const bool may_overflow = std::ranges::any_of(
      run_.roster.all(), [](const auto& member) { return member.second.script.scales_loss; });
  const AuditTeam& team = attempt_->team();
  run_.step_times.compare_readings(team.trainer);
  // A GPU's cold step may take as long as a CPU's warm one.
  const auto device = [&](WorkerId id) {
    return run_.roster.at(id).script.profile.placement.backend;
  };
  for (const WorkerId worker : apart_.level) {
    if (team.is_apart && device(worker) == device(team.trainer))
      run_.step_times.confirm_first_step(team.trainer, worker);
  }
  const std::optional<Ruling> ruling = judge_.judge(*attempt_, steps_.begin, may_overflow);
  return ruling ? follow(*ruling) : std::vector<protocol::Finding>();
}

bool Audits::explains_drift() const {
  return attempt_ && !stats_.shared && !job_.situation.user.must_split;
}

std::vector<protocol::Finding> Audits::take_stray_update() {
  return follow(judge_.judge_stray_update());
}

std::vector<protocol::Finding> Audits::follow(Ruling ruling) {
  run_.metrics.count_audit(ruling.verdict, ruling.doubt);
  if (ruling.next == Ruling::Next::Extend) {
    attempt_->extend();
    return {};
  }
  if (ruling.next == Ruling::Next::End) {
    is_required_ = is_apart();  // Such an audit has compared no two workers.
    schedule_.end(std::max(run_.progress.step(), steps_.begin + 1), run_.out.now());
  }
  attempt_.reset();
  protocol::PartRule rule = run_.progress.rule();
  rule.verdict = std::max(rule.verdict, ruling.verdict);
  run_.progress.set_rule(rule);
  return std::move(ruling.findings);
}

// ---- rounds ----

bool Audits::can_compare() const {
  return job_.script.auditing.is_possible &&
         run_.progress.rule().verdict < protocol::Verdict::Differs;
}

bool Audits::is_due(const Plan& plan, std::uint64_t step) const {
  if (!shares_steps(plan) || !exchanges_gradients(plan.mode)) return false;
  if (!(can_compare() && is_required_) && !is_scheduled(plan, step)) return false;
  return fastest(plan).has_value();
}

bool Audits::is_scheduled(const Plan& plan, std::uint64_t step) const {
  const protocol::Enroll& script = job_.script;
  // A short batch would spoil the time of a whole step, and a code would lose its late workers.
  const bool may_be_short =
      script.samples == 0 && script.epoch_steps > 1 && step + 1 == run_.progress.loop().until;
  if (may_be_short || plan.slots.size() > plan.shares.size()) return false;
  if (!schedule_.is_due(step, run_.out.now())) return false;
  // A worker on trial may be so slow that it will sit out.
  const std::optional<WorkerId> trainer = fastest(plan);
  const auto is_measured = [&](const auto& share) {
    return run_.step_times.of(share.first).has_value();
  };
  const auto keeps_up = [](const auto& auditor) { return auditor.slowdown < kVerySlow; };
  return !plan.is_trial || !run_.options.code.empty() ||
         (trainer && std::ranges::all_of(plan.shares, is_measured) &&
          std::ranges::all_of(team_of(plan, *trainer).auditors, keeps_up));
}

bool Audits::needs_barrier(std::uint64_t step) const {
  if (is_apart()) return apart_.is_over ? !attempt_->complete().empty() : step >= apart_.end;
  return lone_plan() || is_due(job_.plan, step);
}

// A first step includes the warm-up. Unless a reading confirms its time, the planner needs another.
std::optional<Plan> Audits::lone_plan() const {
  if (!apart_.trainer) return std::nullopt;
  const std::optional<sync::StepTime> time = run_.step_times.of(*apart_.trainer);
  const bool is_cold = !time && run_.step_times.steps(*apart_.trainer) == 1;
  if (!is_cold && (!is_apart() || apart_.is_over)) return std::nullopt;
  return Plan{.shares = {{*apart_.trainer, job_.script.units}},
              .is_trial = true,
              .step_seconds = time.value_or(sync::StepTime{}).of(job_.script.units)};
}

std::optional<Plan> Audits::plan(std::span<const Candidate> candidates) const {
  const auto plan = attempt_ && is_intact(run_.progress.step()) ? job_.plan : lone_plan();
  const auto is_there = [&](const auto& share) {
    return std::ranges::count(candidates, share.first, &Candidate::id) > 0;
  };
  return plan && std::ranges::all_of(plan->shares, is_there) ? plan : std::nullopt;
}

std::optional<WorkerId> Audits::fastest(const Plan& plan) const {
  std::optional<std::pair<double, WorkerId>> best;
  for (const auto& [worker, share] : plan.shares) {
    const Member* const member = run_.roster.find(worker);
    if (member == nullptr || !holds_batch(member->script)) continue;
    const std::optional<sync::StepTime> time = run_.step_times.of(worker);
    const double speed = time ? static_cast<double>(share) / time->of(share) : 1e-9;
    const double merit = speed * (worker == run_.roster.main() ? kMainBonus : 1);
    if (!best || merit > best->first) best = {merit, worker};
  }
  return best ? std::optional(best->second) : std::nullopt;
}

AuditTeam Audits::team_of(const Plan& plan, WorkerId trainer) const {
  AuditTeam team{.trainer = trainer,
                 .batch = job_.situation.batch,
                 .rehearses = job_.script.auditing.rehearses,
                 .has_private_samples = job_.script.auditing.has_private_samples};
  const std::optional<sync::StepTime> best = run_.step_times.of(trainer);
  for (const auto& [worker, share] : plan.shares) {
    if (worker == trainer || run_.roster.find(worker) == nullptr) continue;
    const std::optional<sync::StepTime> time = run_.step_times.of(worker);
    team.auditors.push_back({worker, run_.roster.at(worker).script.capacity,
                             time && best ? time->of(share) / best->of(share) : 1});
  }
  std::ranges::stable_sort(team.auditors, {}, &AuditTeam::Auditor::slowdown);
  return team;
}

bool Audits::is_intact(std::uint64_t step) const {
  const AuditTeam& team = attempt_->team();
  const auto is_ready = [&](WorkerId worker) {
    return job_.plan.shares.contains(worker) && !attempt_->awaits(worker);
  };
  return !team.is_apart && step == steps_.begin + steps_.count && attempt_->windows_left() > 0 &&
         is_ready(team.trainer) &&
         std::ranges::all_of(team.auditors, is_ready, &AuditTeam::Auditor::id);
}

void Audits::begin(AuditTeam team, std::uint64_t step) {
  attempt_.emplace(run_.progress.next_round(), std::move(team), judge_.is_noisy());
  steps_ = {step, 0};
  is_required_ = true;
  schedule_.start_at(step);
  schedule_.begin(run_.out.now());
}

std::optional<WholeStep> Audits::next_round(std::uint64_t step, bool is_at_barrier) {
  const Plan& plan = job_.plan;
  const Time now = run_.out.now();
  if (!shares_steps(plan)) return std::nullopt;
  schedule_.start_at(step);
  const std::optional<WorkerId> trainer = fastest(plan);
  if (!job_.script.auditing.is_possible) run_.metrics.set_doubt(judge_.give_up(kOutOfSight).doubt);
  if (!trainer && can_compare() && is_required_)
    run_.metrics.set_doubt(judge_.give_up(kTooLarge).doubt);
  if (!trainer || plan.mode == protocol::Mode::Coded) return std::nullopt;
  if (merges(plan.mode) || !can_compare()) {
    // Such a step only serves the stopwatch, and a short run would feel more than one.
    const bool is_timed = run_.stats.split->speedup && step < job_.script.phase.step + kShortRun;
    if ((is_timed && merges(plan.mode)) || !is_scheduled(plan, step)) return std::nullopt;
    const auto workers = static_cast<double>(plan.shares.size());
    schedule_.begin(now);
    schedule_.end(step + 1, now + from_seconds(workers * plan.step_seconds));
    return WholeStep{*trainer};
  }
  if (!is_at_barrier || !is_due(plan, step)) return std::nullopt;
  if (attempt_ && !is_intact(step)) {
    restart();
    follow(judge_.retry("its workers were late again and again"));
    if (!is_required_) return WholeStep{*trainer};
  }
  if (!attempt_) begin(team_of(plan, *trainer), step);
  ++steps_.count;
  return attempt_->next_step();
}

void Audits::note_shared(std::uint64_t begin, std::uint64_t end) {
  if (!shares_steps(job_.plan) || end <= begin) return;
  has_shared_ = true;
  if (stats_.shared) begin = std::min(begin, stats_.shared->begin);
  run_.metrics.set_shared({begin, end - begin});
}

// ---- apart ----

// Whole batches need an audit only for a loop that may pick its data by its position.
bool Audits::is_due_apart(const Plan& plan) const {
  const bool may_harm = plan.mode != protocol::Mode::Whole ||
                        (job_.script.auditing.may_count && !job_.situation.user.must_split);
  return plan.shares.size() > 1 && may_harm && can_compare() &&
         run_.progress.rule().verdict == protocol::Verdict::None;
}

// The main script prints and saves, so it should make the real steps.
void Audits::begin_apart(const Plan& plan, std::span<const Candidate> candidates,
                         std::uint64_t step) {
  const bool is_start = !run_.progress.has_begun() || step == job_.script.phase.step;
  const auto is_current = [&](const Candidate& worker) { return worker.has_weights || is_start; };
  const auto holds = [&](const Candidate& worker) {
    return holds_batch(run_.roster.at(worker.id).script);
  };
  struct Rank {
    bool holds_batch, needs_no_transfer, is_main;
    auto operator<=>(const Rank&) const = default;
  };
  const Candidate trainer = std::ranges::max(candidates, {}, [&](const Candidate& worker) {
    return Rank{holds(worker), is_current(worker), worker.is_main};
  });
  AuditTeam team = team_of(plan, trainer.id);
  team.is_apart = true;
  begin(std::move(team), step);
  if (!holds(trainer)) return void(follow(judge_.give_up(kTooLarge)));
  apart_ = {trainer.id};
  for (const Candidate& worker : candidates) {
    if (worker.id != trainer.id && plan.shares.contains(worker.id) && is_current(worker))
      apart_.level.insert(worker.id);
  }
  order_apart(step);
}

// The trainer makes as many steps as the auditors have windows, so that all loops count alike.
void Audits::order_apart(std::uint64_t step) {
  if (!is_apart() || attempt_->windows_left() == 0) return;
  const std::uint64_t steps = attempt_->team().rehearses ? 1 : attempt_->windows_left();
  apart_ = {.trainer = apart_.trainer,
            .level = apart_.level,
            .began = run_.out.now(),
            .end = step + steps,
            .is_over = false};
  for (auto& [worker, order] : attempt_->next_step().orders) {
    order.rule = run_.progress.rule();
    if (run_.roster.find(worker) != nullptr) run_.out.send(worker_node(worker), std::move(order));
  }
}

bool Audits::holds_barrier(std::uint64_t step) {
  if (!is_apart() || apart_.is_over || step < apart_.end) return false;
  const Time now = run_.out.now();
  const bool must_wait = !run_.options.takes_over || run_.findings.must_wait();
  const Duration patience = must_wait                    ? kLongestStall
                            : job_.situation.is_forced() ? kWaitIfForced
                                                         : kWarmUp;
  // A framework's loop can join at any later step, so it is worth less waiting.
  const Duration spread = (now - apart_.began) / (attempt_->team().rehearses ? 4 : 1);
  if (!apart_.deadline) apart_.deadline = now + spread + patience;
  const auto is_awaited = [&](WorkerId worker) {
    const Member& member = run_.roster.at(worker);
    return member.is_willing() &&
           (is_busy(worker) || member.report->epoch + 1 < run_.progress.loop().epoch);
  };
  apart_.is_over = now >= *apart_.deadline || std::ranges::none_of(apart_.level, is_awaited);
  return !apart_.is_over;
}

bool Audits::cancel_apart() {
  const bool was_apart = is_apart();
  if (was_apart) follow(judge_.give_up("the worker that trained meanwhile was lost"));
  return was_apart;
}

}  // namespace paceline::core::lockstep
