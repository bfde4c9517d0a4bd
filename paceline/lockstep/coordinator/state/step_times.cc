#include "paceline/lockstep/coordinator/state/step_times.h"

#include <cmath>
#include <utility>

#include "paceline/core/run_stats.h"
#include "paceline/lockstep/coordinator/membership/liveness.h"

namespace paceline::lockstep {
namespace {

// First pause of an idle worker, relative to the cost of its trial. It is short, because the first
// measurement is the most likely one to be wrong.
constexpr double kPauseOverCheapTrial = 8;
// Shortest pause after which a trial ignores the measured copies. It then costs about 1% of the
// time.
constexpr double kStepsToForgetCopies = 500;

}  // namespace

void StepTimes::Trial::add(Pass pass) {
  if (passes.size() == 3) passes.erase(passes.begin());
  passes.push_back(pass);
}

// Until the timer has a model, this estimates one from the first passes. Any of them may include a
// warm-up, so the fastest one counts. Passes of two sizes separate the fixed time from the time per
// sample.
std::optional<sync::StepTime> StepTimes::of(WorkerId worker) const {
  if (!records_.contains(worker)) return std::nullopt;
  const Trial& trial = records_.at(worker).trial;
  if (const auto model = trial.timer.model(); model || trial.passes.size() < 2) return model;
  const Pass best = std::ranges::min(trial.passes, {}, &Pass::pace);
  // If even an audit pass was faster, the script has compiled in each of these passes.
  if (trial.audit_pass && trial.audit_pass->pace() < best.pace() && trial.steps > 0)
    return sync::StepTime{0, trial.audit_pass->pace()};
  const Pass shortest = std::ranges::min(trial.passes, {}, &Pass::seconds);
  double slope = best.pace();
  if (2 * shortest.positions <= best.positions) {
    slope = std::max(slope / 2,
                     (best.seconds - shortest.seconds) / (best.positions - shortest.positions));
  }
  // Dry runs lack the optimizer's step, so this may be too short. Real steps correct that. They
  // would never correct an estimate that is too long, because the worker would get none.
  return sync::StepTime{std::max(0.0, best.seconds - slope * best.positions), slope};
}

std::optional<sync::StepTime> StepTimes::bound(WorkerId worker) const {
  if (const auto time = of(worker); time || !records_.contains(worker)) return time;
  const Trial& trial = records_.at(worker).trial;
  if (!trial.passes.empty() &&
      (!trial.audit_pass || trial.passes[0].pace() < trial.audit_pass->pace()))
    return sync::StepTime{0, trial.passes[0].pace()};
  if (!trial.audit_pass) return std::nullopt;
  return sync::StepTime{trial.audit_pass->seconds / 4, trial.audit_pass->pace()};
}

bool StepTimes::is_new_size(WorkerId member, std::uint64_t positions) const {
  const std::vector<std::uint64_t>& sizes = records_.at(member).resizes.sizes();
  return positions > 0 && !sizes.empty() && std::ranges::count(sizes, positions) == 0;
}

void StepTimes::enroll(WorkerId worker) { records_[worker].resizes = {}; }

std::optional<double> StepTimes::whole_step(WorkerId member) const {
  const Trial& trial = records_.at(member).trial;
  return trial.whole_steps > 1 ? std::optional(trial.whole.value()) : std::nullopt;
}

void StepTimes::observe(WorkerId member, const protocol::Report& report, std::uint64_t steps,
                        Traffic traffic, std::uint64_t global_batch) {
  Record& record = records_.at(member);
  Trial& trial = record.trial;
  const double seconds = step_seconds_of(report);
  record.steps += steps;
  if (report.positions == 0) return;
  if (record.first_positions == 0) {
    record.first_positions = report.positions;
    record.first_seconds = seconds;
  }
  trial.add({static_cast<double>(report.positions), std::max(seconds, 1e-6)});
  if (const std::optional<sync::StepTime> time = trial.timer.model()) {
    const double error = std::min(0.5, std::abs(seconds / time->of(report.positions) - 1));
    trial.noise += (error - trial.noise) / static_cast<double>(kTrialSteps);
  }
  if (traffic == Traffic::Gradients) ++trial.exchanges;
  trial.overheads[traffic].add(to_seconds(core::duration_of(report.overhead_nanoseconds)));
  for (std::uint64_t i = 0; i < std::min(steps, kFewSteps); ++i) {
    trial.timer.observe(report.positions, std::max(seconds, 1e-6));
    if (report.positions != global_batch) continue;
    // Whole steps are rare in a run that shares. So even a first one, with its warm-up, counts.
    trial.whole.add(std::max(seconds, 1e-6));
    trial.timer.calibrate(global_batch, trial.whole.value());
    if (++trial.whole_steps > 1) trial.largest_part = global_batch;
  }
  record.resizes.observe(report.positions, std::max<std::uint64_t>(steps, 1), seconds,
                         to_seconds(core::duration_of(report.round_nanoseconds)));
  trial.steps += steps;
  if (std::exchange(record.last_positions, report.positions) == report.positions || steps > 1)
    trial.largest_part = std::max(trial.largest_part, report.positions);
}

void StepTimes::observe(WorkerId member, std::uint64_t positions,
                        const protocol::Calibrated& pass) {
  const double seconds = to_seconds(core::duration_of(pass.nanoseconds));
  if (seconds > 0) records_.at(member).trial.add({static_cast<double>(positions), seconds});
}

// An audit pass runs without torch.compile, and with hooks on its operators. So its time is
// only an upper bound for a real pass.
void StepTimes::observe(WorkerId member, std::uint64_t positions, const protocol::Sketch& sketch) {
  if (sketch.nanoseconds == 0) return;  // The batch was too short for the task.
  Trial& trial = records_.at(member).trial;
  const Pass pass{static_cast<double>(positions),
                  to_seconds(core::duration_of(sketch.nanoseconds))};
  if (!trial.audit_pass || pass.pace() < trial.audit_pass->pace()) trial.audit_pass = pass;
}

// A script may validate only after some epochs, so the mean counts, and not the median.
void StepTimes::observe_epoch_end(WorkerId member, double seconds) {
  Record& record = records_[member];
  record.between_epochs += (seconds - record.between_epochs) / ++record.epoch_ends;
}

// The measured time is too long after a stall, or if the worker has been idle and got a dummy
// batch. So it counts only up to the main script's time at this worker's speed.
double StepTimes::delay_between_epochs(WorkerId member, WorkerId main,
                                       std::uint64_t global_batch) const {
  const std::optional<sync::StepTime> own = of(member);
  const std::optional<sync::StepTime> mains = of(main);
  if (!own || !mains) return 0;
  const double usual = records_.at(main).between_epochs;
  const double limit = usual * own->of(global_batch) / mains->of(global_batch);
  return std::max(0.0, std::min(records_.at(member).between_epochs, limit) - usual);
}

double StepTimes::warm_up_seconds() const {
  double seconds = 0;
  for (const auto& [worker, record] : records_) {
    const std::optional<sync::StepTime> time = of(worker);
    seconds =
        std::max(seconds, record.first_seconds - (time ? time->of(record.first_positions) : 0));
  }
  // A worker's report must not make the run wait for ever.
  return std::min(seconds, to_seconds(kMaxStall));
}

Candidate StepTimes::describe(WorkerId member, const sync::Batching& batch) const {
  const Record& record = records_.at(member);
  const Trial& trial = record.trial;
  const std::uint64_t positions = record.last_positions;
  Candidate candidate{.id = member,
                      .time = of(member),
                      .is_on_trial = trial.steps < kTrialSteps,
                      .bound = bound(member),
                      .noise = trial.noise,
                      .largest_part = trial.largest_part,
                      .resizes = record.resizes};
  if (trial.largest_part == 0 && candidate.time) {
    candidate.largest_part =
        static_cast<std::uint64_t>(std::ranges::min(trial.passes, {}, &Pass::pace).positions);
  }
  for (const auto& [traffic, cost] : trial.overheads) candidate.overheads[traffic] = cost.value();
  // The first exchanges touch fresh memory. Their copies must not end a trial.
  if (trial.exchanges < kFewSteps) candidate.overheads.erase(Traffic::Gradients);
  // The worker has had only tiny parts, whose time may be mostly fixed. Assume that half of it is.
  // The worker can then get a larger part, which shows its real speed.
  const bool knows_only_min_part = candidate.time && trial.steps > 1 &&
                                   candidate.time->fixed < 1e-9 && positions >= batch.min_part &&
                                   positions <= batch.small_part() &&
                                   2 * batch.min_part <= batch.samples;
  if (candidate.is_on_trial && knows_only_min_part) {
    const double half = candidate.time->of(positions) / 2;
    candidate.time = {half, half / static_cast<double>(positions)};
  } else if (const auto first = of(records_.begin()->first);
             first && candidate.time && trial.steps > 1 && !trial.timer.knows_fixed_time()) {
    // Parts of one size do not show how much of a step's time is fixed. So borrow the fixed time of
    // the first worker, which has also had whole batches. Never guess more, because a large fixed
    // time could leave this worker idle.
    const double seconds = candidate.time->of(positions);
    const double fixed = first->fixed * std::min(1.0, seconds / first->of(positions));
    candidate.time = {fixed, (seconds - fixed) / static_cast<double>(positions)};
  }
  return candidate;
}

void StepTimes::takes_part(WorkerId member) {
  Record& record = records_.at(member);
  record.out_since.reset();
  if (record.trial.steps > 10 * kTrialSteps) record.failed_trials = 0;
}

bool StepTimes::retry_idle(WorkerId member, Time now, const PlannerInput& planner_input, Link link,
                           double run_step, bool is_cheap) {
  Record& record = records_.at(member);
  if (!record.out_since) record.out_since = now;
  if (of(member) && record.trial.steps > 0) record.trial.steps = kTrialSteps;  // Its trial is over.
  const bool knows_parts = record.last_positions <= planner_input.batch.samples / 4;
  const std::uint64_t part = knows_parts ? planner_input.batch.min_part : record.last_positions;
  const double step = bound(member).value_or(sync::StepTime{}).of(part);
  const double models = record.trial.overheads.contains(Traffic::Merges) ? 1 : 8;
  const double cost = 3 * step + models * link.seconds(planner_input.float32_bytes);
  // The planner must see a time for some steps before it is forgotten.
  const double shortest = std::max(kHysteresisSeconds, static_cast<double>(kTrialSteps) * run_step);
  const double factor = is_cheap ? kPauseOverCheapTrial : kBackoffFactor;
  const double pause = std::max(shortest, factor * cost) * (1U << record.failed_trials);
  if (to_seconds(now - *record.out_since) < pause) return false;
  record.trial = {};
  for (auto& [worker, other] : records_) {
    other.trial.overheads.erase(Traffic::Merges);
    // A worker that trains alone measures no copies, so a wrong time would prevent each trial.
    if (pause < kStepsToForgetCopies * run_step) continue;
    other.trial.overheads.erase(Traffic::Gradients);
    other.trial.exchanges = 0;
  }
  record.out_since = now;
  record.failed_trials = std::min(record.failed_trials + 1, kMaxDoublings);
  return true;
}

}  // namespace paceline::lockstep
