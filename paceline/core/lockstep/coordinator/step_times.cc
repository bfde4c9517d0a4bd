#include "paceline/core/lockstep/coordinator/step_times.h"

#include <utility>

#include "paceline/core/run_stats.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::uint64_t kStepsOnTrial = 10;
constexpr double kLeastPause = 20;      // seconds between two trials of a worker
constexpr double kPauseOverTrial = 50;  // So trials take a fiftieth of the time at most.
constexpr std::uint32_t kMaxDoublings = 4;
constexpr double kLongReading = 0.25;  // seconds. A shorter one is mostly the audit's own work.
constexpr double kSamePace = 2;        // Largest ratio of a reading and a step on equal machines.

}  // namespace

std::optional<sync::StepTime> StepTimes::of(WorkerId worker) const {
  return records_.contains(worker) ? records_.at(worker).trial.timer.model() : std::nullopt;
}

bool StepTimes::has_tried(WorkerId member, std::uint64_t positions) const {
  return records_.at(member).last_units <= 2 * positions;
}

void StepTimes::enroll(WorkerId worker) {
  records_[worker].resizes = {};
  records_[worker].keeps_pace = false;
}

void StepTimes::calibrate(WorkerId member, std::uint64_t units, double seconds) {
  Trial& trial = records_.at(member).trial;
  trial.timer.calibrate(units, std::max(seconds, 1e-6));
  trial.largest_part = units;
}

void StepTimes::observe(WorkerId member, const protocol::Report& report, std::uint64_t steps,
                        Traffic traffic) {
  Record& record = records_.at(member);
  Trial& trial = record.trial;
  const double seconds = step_seconds_of(report);
  record.steps += steps;
  if (report.units == 0) return;
  if (record.first_units == 0) {
    record.first_units = report.units;
    record.first_seconds = seconds;
  }
  record.last_step = from_seconds(seconds);
  trial.overheads[traffic].add(to_seconds(duration_of(report.overhead_nanoseconds)));
  for (std::uint64_t i = 0; i < std::min<std::uint64_t>(steps, 3); ++i)
    trial.timer.observe(report.units, std::max(seconds, 1e-6));
  record.resizes.observe(report.units, std::max<std::uint64_t>(steps, 1), seconds,
                         to_seconds(duration_of(report.round_nanoseconds)));
  trial.steps += steps;
  if (std::exchange(record.last_units, report.units) == report.units || steps > 1)
    trial.largest_part = std::max(trial.largest_part, report.units);
}

void StepTimes::observe_reading(WorkerId member, std::uint64_t positions, Duration took) {
  Trial& trial = records_.at(member).trial;
  const bool is_slower = to_seconds(took) * static_cast<double>(trial.read_positions) >
                         trial.read_seconds * static_cast<double>(positions);
  ++trial.readings;
  if (is_slower) return;
  trial.read_positions = positions;
  trial.read_seconds = std::max(to_seconds(took), 1e-6);
}

// A reading runs neither compiled nor warmed up. So it counts as a measurement only if the worker
// is so much slower or faster than the trainer that a trial would be costly.
void StepTimes::compare_readings(WorkerId trainer) {
  constexpr double kKeepsPace = 3;
  constexpr double kFarOff = 4;
  constexpr double kCostlyTrial = 1;  // seconds
  Record& best = records_[trainer];
  best.keeps_pace = true;
  for (auto& [worker, record] : records_) {
    Trial& trial = record.trial;
    if (trial.readings == 0 || trial.steps > 0 || best.last_units == 0) continue;
    const double expected = to_seconds(best.last_step) * static_cast<double>(trial.read_positions) /
                            static_cast<double>(best.last_units);
    trial.read_slowdown = trial.read_seconds / std::max(expected, 1e-9);
    record.keeps_pace =
        trial.read_slowdown < (trial.read_seconds < kLongReading ? kKeepsPace : kSamePace);
    const auto [less, more] = std::minmax(expected, trial.read_seconds);
    if (trial.readings < 2 || more < kFarOff * less + kCostlyTrial) continue;
    for (int i = 0; i < 3; ++i) trial.timer.observe(trial.read_positions, trial.read_seconds);
    trial.steps = kStepsOnTrial;
  }
}

void StepTimes::confirm_first_step(WorkerId trainer, WorkerId auditor) {
  Record& record = records_.at(trainer);
  const Trial& other = records_.at(auditor).trial;
  const bool agrees = other.read_slowdown < kSamePace && 1 < kSamePace * other.read_slowdown;
  if (record.trial.steps != 1 || other.readings < 2 || other.read_seconds < kLongReading || !agrees)
    return;
  ++record.trial.steps;
  record.trial.timer.observe(record.last_units, to_seconds(record.last_step) * other.read_slowdown);
}

double StepTimes::warm_up_seconds() const {
  constexpr double kLongest = 600;  // A worker's report must not make the run wait for ever.
  double seconds = 0;
  for (const auto& [worker, record] : records_) {
    const std::optional<sync::StepTime> time = of(worker);
    seconds = std::max(seconds, record.first_seconds - (time ? time->of(record.first_units) : 0));
  }
  return std::min(seconds, kLongest);
}

Candidate StepTimes::describe(WorkerId member, const sync::Batching& batch) const {
  const Record& record = records_.at(member);
  const Trial& trial = record.trial;
  const std::uint64_t units = record.last_units;
  Candidate candidate{.id = member,
                      .time = trial.timer.model(),
                      .is_on_trial = trial.steps < kStepsOnTrial,
                      .keeps_pace = record.keeps_pace && record.failed_trials == 0,
                      .largest_part = trial.largest_part,
                      .resizes = record.resizes};
  if (trial.read_seconds >= kLongReading && trial.read_slowdown >= kSamePace)
    candidate.slowdown = trial.read_slowdown;
  for (const auto& [traffic, cost] : trial.overheads) candidate.overheads[traffic] = cost.value();
  if (trial.steps > 0 && units > 0)
    candidate.last_per_sample = to_seconds(record.last_step) / static_cast<double>(units);
  // The time of the least part may be mostly fixed. Only a larger part can show that.
  const bool knows_only_least = candidate.time && candidate.time->fixed == 0 &&
                                units >= batch.least && units <= batch.small_part() &&
                                2 * batch.least <= batch.samples;
  if (candidate.is_on_trial && knows_only_least) {
    const double half = candidate.time->of(units) / 2;
    candidate.time = {half, half / static_cast<double>(units)};
  } else if (const auto first = of(records_.begin()->first);
             first && candidate.time && record.keeps_pace && record.resizes.sizes().size() == 1) {
    // One size shows no fixed time. The first worker has also had whole batches. A larger guess
    // than its fixed time could make this worker sit out.
    const double seconds = candidate.time->of(units);
    const double fixed = first->fixed * std::min(1.0, seconds / first->of(units));
    candidate.time = {fixed, (seconds - fixed) / static_cast<double>(units)};
  }
  return candidate;
}

void StepTimes::takes_part(WorkerId member) {
  Record& record = records_.at(member);
  record.out_since.reset();
  if (record.trial.steps > 10 * kStepsOnTrial) record.failed_trials = 0;
}

bool StepTimes::sits_out(WorkerId member, Time now, const Situation& situation, Link link) {
  Record& record = records_.at(member);
  if (!record.out_since) record.out_since = now;
  if (of(member)) record.trial.steps = kStepsOnTrial;  // Its trial is over.
  const bool knows_parts = has_tried(member, situation.batch.samples / 8);
  const std::uint64_t part = knows_parts ? situation.batch.least : record.last_units;
  const double step = of(member).value_or(sync::StepTime{}).of(part);
  const double models = record.trial.overheads.contains(Traffic::Merges) ? 1 : 8;
  const double cost = 3 * step + models * link.seconds(situation.float32_bytes);
  const double pause = std::max(kLeastPause, kPauseOverTrial * cost) * (1U << record.failed_trials);
  if (to_seconds(now - *record.out_since) < pause) return false;
  record.trial = {};
  for (auto& [worker, other] : records_) other.trial.overheads.erase(Traffic::Merges);
  record.out_since = now;
  record.failed_trials = std::min(record.failed_trials + 1, kMaxDoublings);
  return true;
}

}  // namespace paceline::core::lockstep
