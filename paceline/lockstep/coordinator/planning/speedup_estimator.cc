#include "paceline/lockstep/coordinator/planning/speedup_estimator.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/lockstep/coordinator/rounds/round_rules.h"
#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::lockstep {

void SpeedupEstimator::begin() {
  if (run_.progress.new_batches() > 0 || run_.progress.started() != Time{}) return;
  if (asked_) times_.start = to_seconds(run_.out.real_time() - *asked_);
  publish();
}

// A script that names a later epoch or sync point has validated and saved since its last round.
void SpeedupEstimator::take(const std::optional<protocol::Report>& before,
                            const protocol::Report& report) {
  const Time now = run_.out.now();
  asked_ = asked_.value_or(run_.out.real_time());
  if (!before || counted_ == Time{} || report.finished != before->finished) return;
  if (report.epoch == before->epoch && report.sync_step == before->sync_step) return;
  const double seconds = main_speed_ * to_seconds(now - std::exchange(counted_, now));
  times_.alone += seconds;
  times_.ideal += seconds / all_speeds_;
}

void SpeedupEstimator::update(const PlannerInput& input, std::span<const Candidate> workers,
                              const ClosedRound& closed) {
  counted_ = run_.out.now();
  const auto holds_batch = [&](const Candidate& one) {
    return one.capacity >= input.batch.samples;
  };
  if (std::ranges::none_of(workers, holds_batch)) return publish();  // No worker could train alone.
  const std::optional<double> whole = seconds_alone(input, workers);
  // The workers' real parts differ in size, so a fixed time would make equal workers look unequal.
  const auto time_of = [&](const Candidate& worker) {
    return worker.time ? worker.time->of((input.batch.samples - 1) / workers.size() + 1) : HUGE_VAL;
  };
  const double fastest = whole ? time_of(std::ranges::min(workers, {}, time_of)) : 0;
  const auto speed_of = [&](const Candidate& worker) { return fastest / time_of(worker); };
  if (whole) all_speeds_ = 0;
  for (const Candidate& worker : workers) {
    all_speeds_ += speed_of(worker);
    if (worker.is_main && worker.time) main_speed_ = speed_of(worker);
  }

  // The steps may be fewer than before, if the run has gone back to a checkpoint.
  const double steps = real(run_.progress.new_batches()) - real(times_.steps);
  double alone = steps * whole.value_or(0);
  const auto main = std::ranges::find_if(workers, &Candidate::is_main);
  const auto part = closed.parts.find(run_.roster.main());
  const bool has_trained = main != workers.end() && part != closed.parts.end() && part->second > 0;
  if (has_trained && main->time && steps > 0) {
    // Short batches, long samples and work inside a step would change the time alone too.
    const double usual = steps * main->time->fixed + main->time->per_sample * real(part->second);
    const double excess = closed.own_seconds.at(main->id) - usual;
    alone += excess * (excess < 0 ? alone / usual : closed.has_new_sizes ? 0 : main_speed_);
  } else if (has_trained && !whole && part->second == input.batch.samples) {
    alone = closed.own_seconds.at(main->id);  // The first step includes the warm-up.
  } else if (!whole) {
    return publish();  // The steps count once a worker is measured.
  }
  times_.steps = run_.progress.new_batches();
  times_.alone += alone;
  times_.ideal += alone / all_speeds_;
  if (!merges(closed.mode)) times_.exchange += closed.exchange_seconds.value_or(0);
  publish();
}

// No run beats the sum of its workers' speeds. If it seems to, the time alone is too long.
void SpeedupEstimator::publish() {
  core::RunTimes times = times_;
  times.run = times.start + run_.progress.seconds();
  if (times.ideal > times.run) {
    times.alone *= times.run / times.ideal;
    times.ideal = times.run;
  }
  const bool is_known = times.alone > 0 && times.run > 0;
  run_.metrics.set_times(times, is_known ? std::optional(times.alone / times.run) : std::nullopt);
}

}  // namespace paceline::lockstep
