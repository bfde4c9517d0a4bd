#include "paceline/monitoring/report/estimate.h"

#include <algorithm>
#include <string>
#include <vector>

#include "paceline/base/json.h"
#include "paceline/base/text.h"

namespace paceline::monitoring {
namespace {

// Alone, the fastest machine would make all steps, and also validate and save. The main script
// reports that side work, which counts at the fastest machine's speed. The side work is an
// estimate, so the sum of the workers' speeds limits the result.
std::optional<double> script_speedup_of(const core::RunStats& stats) {
  std::optional<double> fastest_step;
  double side_steps = 0;
  double steps_per_second = 0;  // of all workers together
  for (const core::WorkerStats& worker : stats.workers) {
    const double step = worker.cost.batch;
    if (step == 0) continue;
    fastest_step = std::min(fastest_step.value_or(step), step);
    steps_per_second += 1 / step;
    side_steps = std::max(side_steps, worker.timing.side_seconds / step);
  }
  const double seconds = run_seconds(stats);
  if (!fastest_step || seconds <= 0 || stats.samples.applied <= stats.samples.before) return {};
  const auto steps = static_cast<double>(stats.samples.applied - stats.samples.before);
  return std::min((steps + side_steps) / seconds, steps_per_second) * *fastest_step;
}

}  // namespace

std::optional<double> seconds_of(const core::RunStats& stats) {
  if (stats.pushes.applied == 0 && stats.samples.applied <= stats.samples.before)
    return std::nullopt;
  return to_seconds(stats.last_applied - stats.started);
}

double training_seconds(const core::RunStats& stats) {
  const bool is_under_way = stats.training && stats.phase < core::Phase::Finishing;
  return is_under_way ? to_seconds(stats.now - stats.started) : seconds_of(stats).value_or(0);
}

double run_seconds(const core::RunStats& stats) {
  double seconds =
      std::max(seconds_of(stats).value_or(0), stats.lockstep ? stats.lockstep->times.run : 0);
  for (const core::WorkerStats& worker : stats.workers)
    seconds = std::max(seconds, worker.timing.run_seconds);
  return seconds;
}

// Under a policy, this compares the times for the same samples. Stale gradients and fewer steps
// may cost learning, so that is only an upper bound.
std::optional<double> speedup_of(const store::RunSpec& config, const core::RunStats& stats) {
  if (stats.lockstep) return stats.lockstep->speedup;
  if (!core::could_train_alone(stats)) return std::nullopt;
  if (config.is_script()) return script_speedup_of(stats);
  const double seconds = seconds_of(stats).value_or(0);
  double fastest = 0;
  for (const core::WorkerStats& worker : stats.workers) {
    const auto samples = static_cast<double>(worker.steps * config.train.batch_size);
    // `busy` also counts steps that the run has not applied.
    const double busy = std::min(to_seconds(worker.busy), seconds);
    if (busy > 0) fastest = std::max(fastest, samples / busy);
  }
  const double alone = fastest * seconds;
  // Under a code a step has several batches, so a worker's steps do not show its speed.
  if (alone <= 0 || config.code.scheme != "none" || stats.batches_per_step > 1) return std::nullopt;
  return static_cast<double>(stats.samples.applied - stats.samples.before) / alone;
}

// The causes are estimates, so each one gets at most the time that is still unexplained.
Json lost_time_json(const core::RunTimes& times) {
  constexpr double kGoodShare = 0.8;
  double left = std::max(0.0, times.run - times.ideal);
  Json lost;
  std::vector<std::string> causes;
  const auto add = [&](const char* name, double estimate, const char* words) {
    const double seconds = std::clamp(estimate, 0.0, left);
    left -= seconds;
    lost[name] = seconds;
    const std::string shown = fixed(seconds, 1);
    if (seconds >= 0.01 * times.run && shown != "0.0")
      causes.push_back(cat(words, " ", shown, "s"));
  };
  add("start", times.start, "start-up");
  add("exchange", times.exchange, "communication");
  add("waiting", left, "idle time and serial work");
  const double possible = times.alone / times.ideal;
  const std::string line = cat("ideal speed-up ", fixed(possible, 2), "x; lost to ", join(causes));
  const bool is_poor = possible > 1.005 && times.ideal < kGoodShare * times.run;
  return {{"run_seconds", times.run},
          {"alone_seconds", times.alone},
          {"possible_speedup", possible},
          {"lost_seconds", lost},
          {"text", is_poor && !causes.empty() ? Json(line) : Json()}};
}

std::optional<std::uint64_t> samples_missing(const core::RunStats& stats) {
  if (!stats.lockstep) return std::nullopt;
  const core::LockstepStats& lockstep = *stats.lockstep;
  return lockstep.samples > 0 && lockstep.global_batch > 0
             ? lockstep.backlog * lockstep.samples / lockstep.global_batch
             : lockstep.backlog;
}

std::optional<std::uint64_t> samples_of(const store::RunSpec& config, const core::RunStats& stats) {
  if (!config.is_script()) return stats.samples.applied;
  if (!stats.lockstep || stats.lockstep->samples == 0) return std::nullopt;
  const std::uint64_t planned = stats.samples.applied * stats.lockstep->samples;
  return planned - std::min(planned, *samples_missing(stats));
}

std::uint64_t batches_of(const store::RunSpec& config, const core::RunStats& stats) {
  if (config.is_script()) return stats.samples.applied;
  return (stats.samples.applied + config.train.batch_size - 1) / config.train.batch_size;
}

double computed_samples(const core::RunStats& stats) {
  double all = 0;
  for (const core::WorkerStats& worker : stats.workers)
    all += static_cast<double>(worker.applied.samples);
  return all;
}

double samples_in_batch(const store::RunSpec& config, const core::RunStats& stats) {
  if (stats.lockstep && stats.lockstep->samples > 0)
    return static_cast<double>(stats.lockstep->samples);
  if (!config.is_script()) return static_cast<double>(config.train.batch_size);
  const Json start = parse_json_or_null(stats.start, kPeerJson);
  if (!stats.lockstep) return std::max(0.0, number(start, "batch_size").value_or(0));
  const Json& batching = field(start, "batching");  // The last batch of an epoch is shorter.
  return std::max(0.0, number(batching, "batch_size").value_or(0) *
                           number(batching, "accumulation").value_or(1));
}

}  // namespace paceline::monitoring
