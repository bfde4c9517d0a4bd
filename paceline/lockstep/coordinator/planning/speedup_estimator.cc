#include "paceline/lockstep/coordinator/planning/speedup_estimator.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/lockstep/coordinator/rounds/round_rules.h"

namespace paceline::core::lockstep {
namespace {

constexpr double kAboutAsFast = 0.8;  // Minimum relative speed at which the main worker is fastest.

double reported_seconds(std::uint64_t nanoseconds) { return to_seconds(duration_of(nanoseconds)); }

}  // namespace

// Inherited totals are some seconds old. The fastest worker of the steps since may be lost now.
void SpeedupEstimator::begin(Time now) {
  if (batches() == 0 && progress_.started() == Time{}) {
    earlier_.joining = to_seconds(now - asked_.value_or(now));
    metrics_.set_times(earlier_, std::nullopt);
  } else if (earlier_.steps > 0) {
    whole_ = earlier_.alone / static_cast<double>(earlier_.steps);
    settled_ = {steps(), whole_seconds()};
    start_ = Span{};
  }
}

void SpeedupEstimator::take(WorkerId worker, WorkerId main,
                            const std::optional<protocol::Report>& before,
                            const protocol::Report& report, Time now) {
  using Times = protocol::Report::ScriptTimes;
  const Times& times = report.alone;
  // An earlier link or coordinator has counted the totals of a worker that has had rounds.
  const Times counted = before ? before->alone : report.released > 0 ? times : Times{};
  const auto growth = [&](std::uint64_t Times::*total) {
    return reported_seconds(times.*total) - reported_seconds(counted.*total);
  };
  Script& script = scripts_[worker];
  if (times.whole_steps > 0) {  // A restarted script keeps the time of its machine.
    script.whole_steps = times.whole_steps;
    script.whole = reported_seconds(times.whole_nanoseconds);
  }
  script.warm_up += growth(&Times::warm_up_nanoseconds);
  script.fixed += growth(&Times::fixed_nanoseconds);
  script.new_side += growth(&Times::side_nanoseconds);
  script.round = reported_seconds(report.round_nanoseconds);
  script.overhead = reported_seconds(report.overhead_nanoseconds);
  main_ = main;
  if (worker != main) return;
  asked_ = now - duration_of(times.since_first_nanoseconds);
  returned_ = std::max(returned_, now - duration_of(times.since_last_nanoseconds));
  if (report.has_ended) publish();
}

void SpeedupEstimator::update(const PlannerInput& planner_input, std::span<const Candidate> workers,
                              const ClosedRound& closed) {
  const bool is_typical = rules_of(planner_input.activity).is_typical;
  if (const double kept = std::max(steps(), 0.0); kept < settled_.steps)  // The run has gone back.
    settled_ = {kept, settled_.seconds * kept / settled_.steps};
  compare_speeds(planner_input.batch.samples, workers);
  choose_whole(planner_input.batch.samples, workers);
  const auto trainers =
      std::ranges::count_if(closed.parts, [](const auto& part) { return part.second > 0; });
  if (!start_ && (trainers > 1 || is_typical)) {
    start_ = {steps(), earlier_.joining + seconds() - earlier_.run};
  } else if (trainers > 1) {
    const Script& script =
        scripts_[closed.parts.contains(fastest_) ? fastest_ : closed.parts.begin()->first];
    const double hidden = merges(closed.mode) ? script.round : 0;  // A merge overlaps the round.
    exchange_ += script.overhead + std::max(0.0, closed.exchange_seconds.value_or(0) - hidden);
  }
  publish();
  if (!is_typical || !seconds_alone(planner_input, workers)) return;
  sums_ = sums();
  for (auto& [worker, script] : scripts_) script.new_side = 0;
}

// Compares the workers' times for parts of the same size. Their real parts differ in size, so the
// fixed time of a step would make equal workers look unequal.
void SpeedupEstimator::compare_speeds(std::uint64_t units, std::span<const Candidate> workers) {
  const auto time_of = [&](const Candidate& worker) {
    return worker.time ? worker.time->of((units - 1) / workers.size() + 1) : HUGE_VAL;
  };
  const auto fastest = std::ranges::min_element(workers, {}, time_of);
  if (fastest == workers.end() || !fastest->time) return;
  fastest_ = fastest->id;
  possible_ = 0;
  for (const Candidate& worker : workers) {
    if (!worker.time) continue;
    const double speed = scripts_[worker.id].speed = time_of(*fastest) / time_of(worker);
    possible_ += speed;
    if (worker.id == main_ && speed >= kAboutAsFast) fastest_ = main_;
  }
}

// The first few whole steps also count for all earlier steps.
void SpeedupEstimator::choose_whole(std::uint64_t units, std::span<const Candidate> workers) {
  constexpr std::uint64_t kEnoughWholeSteps = 5;
  constexpr double kClearlyFaster = 0.9;
  if (timed_ && (scripts_[*timed_].whole_steps > kEnoughWholeSteps ||
                 std::ranges::count(workers, *timed_, &Candidate::id) == 0))
    settled_ = {steps(), whole_seconds()};
  double whole = HUGE_VAL;
  double parts = HUGE_VAL;
  for (const Candidate& worker : workers) {
    const double own = scripts_[worker.id].whole;
    if (own > 0 && own < whole) {
      whole = own;
      timed_ = worker.id;
    } else if (const std::uint64_t part = worker.largest_part;
               own == 0 && worker.time && part > 0) {
      parts = std::min(
          parts, worker.time->of(part) * static_cast<double>(units) / static_cast<double>(part));
    }
  }
  // Perhaps only a slow worker is timed. A faster one needs at most the time of all its parts.
  if (whole < HUGE_VAL) whole_ = parts < kClearlyFaster * whole ? parts : whole;
}

double SpeedupEstimator::steps() const {
  return static_cast<double>(batches()) - static_cast<double>(earlier_.steps);
}

// Side work is time outside the steps, such as validation. Often only the main script does it. So
// it counts even if the main worker is slow, scaled to the speed of the fastest worker.
SpeedupEstimator::Sums SpeedupEstimator::sums() {
  const double added = steps() - sums_.steps;
  return {.steps = steps(),
          .ideal_steps = sums_.ideal_steps + added / possible_,
          .main_side = sums_.main_side + scripts_[main_].speed * scripts_[main_].new_side,
          .fastest_side = sums_.fastest_side + scripts_[fastest_].new_side};
}

void SpeedupEstimator::publish() {
  if (!progress_.has_begun() || steps() <= 0 || seconds() <= 0) return;
  RunTimes times = earlier_;
  // After the last step, the script waits for the closing merge and gives its snapshot.
  const double closing = std::max(0.0, to_seconds(returned_ - progress_.started()) - seconds());
  times.run = times.joining + seconds() + closing;
  if (whole_ == 0) return metrics_.set_times(times, std::nullopt);
  double warm_up = 0;
  for (const auto& [worker, script] : scripts_)
    warm_up = std::max(warm_up, script.speed * script.warm_up);
  const Sums all = sums();
  const double alone = warm_up + whole_seconds() + all.side();
  const double share = all.ideal_steps / all.steps;
  const Span start = start_.value_or(Span{steps(), times.run - earlier_.run});
  times.steps = batches();
  times.alone += alone;
  times.ideal += share * alone;
  times.start += std::max(0.0, start.seconds - share * (warm_up + start.steps * whole_));
  times.exchange += exchange_ + std::max(0.0, closing - scripts_[main_].new_side);
  times.script += (1 - share) * all.side() + (timed_ ? scripts_[*timed_].fixed : 0);
  // No run beats the sum of its workers' speeds. If it seems to, the time alone is too long. That
  // time rests on a few whole steps, but the speeds rest on all steps.
  if (times.ideal > times.run) {
    times.alone *= times.run / times.ideal;
    times.ideal = times.run;
  }
  metrics_.set_times(times, times.alone / times.run);
}

}  // namespace paceline::core::lockstep
