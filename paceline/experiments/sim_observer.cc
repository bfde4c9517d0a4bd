#include "paceline/experiments/sim_observer.h"

#include <algorithm>

#include "paceline/monitoring/report/observer/worker_watch.h"

namespace paceline::experiments {
namespace {

constexpr double kFramesOfRun = 512;  // Each bucket of the overview gets two.
constexpr double kFramesOfPast = 64;  // A run may end long before its budget does.
constexpr std::size_t kComparedSpans = 15'000;
constexpr Duration kMinPause = std::chrono::milliseconds(10);

// The timeline lets a worker wait once no samples are left for it. The simulation's `wait_share`
// counts only the waits for the policy, and the report must show one share.
bool has_no_samples_left(const core::RunStats& stats, std::uint32_t worker) {
  return !stats.lockstep && stats.workers[worker].state == core::WorkerStats::State::Done;
}

// Returns totals that add up to `seconds`, with the waits of `wait_share`. Any other idle time
// counts as away.
monitoring::StateSeconds as_measured(monitoring::StateSeconds totals,
                                     const core::WorkerStats& worker, double seconds) {
  using monitoring::WorkerState;
  double& waiting = totals[static_cast<std::size_t>(WorkerState::Waiting)];
  waiting = 0;
  const double others = monitoring::sum_of(totals);
  const double rest = std::max(0.0, seconds - to_seconds(worker.waited));
  for (double& total : totals) total *= others > rest ? rest / others : 1;
  totals[static_cast<std::size_t>(WorkerState::Away)] += std::max(0.0, rest - others);
  waiting = to_seconds(worker.waited);
  return totals;
}

}  // namespace

void SimObserver::see(Time now, const core::Input& input, const core::Outputs& outputs,
                      const core::RunStats& stats) {
  if (ended_) return;
  lanes_.on_input(now, input);
  for (const core::Output& output : outputs) lanes_.on_output(now, output);
  if (!stats.training) return;
  const double seconds = to_seconds(now - stats.started);
  if (stats.phase >= core::Phase::Finishing) ended_ = seconds;
  // A frame costs time for each worker, so at least as many inputs come between two frames.
  const bool is_due = ++inputs_ >= stats.workers.size() && now >= next_;
  if (!is_due && !ended_ && stats.failures.size() == failures_) return;
  inputs_ = 0;
  add_frame(seconds, stats);
  const double done = progress(seconds, stats);
  const double pause = seconds / std::max(kFramesOfPast, kFramesOfRun * done);
  next_ = now + std::max(from_seconds(pause), kMinPause);
}

monitoring::Json SimObserver::finish(Time now, const core::RunStats& stats) {
  if (!ended_) ended_ = stats.training ? to_seconds(now - stats.started) : 0;
  is_finished_ = true;
  add_frame(*ended_, stats);
  return history_.to_json();
}

double SimObserver::progress(double seconds, const core::RunStats& stats) const {
  const double of_budget = static_cast<double>(stats.samples.applied) /
                           static_cast<double>(std::max<std::uint64_t>(stats.samples.budget, 1));
  return std::min(1.0, std::max(of_budget, options_.seconds ? seconds / *options_.seconds : 0));
}

void SimObserver::add_frame(double seconds, const core::RunStats& stats) {
  monitoring::Frame frame{.seconds = seconds};
  lanes_.drain_into(frame, stats);
  std::erase_if(frame.spans, [](const auto& span) { return span.worker >= kRecordedWorkers; });
  std::erase_if(frame.left_out, [](const auto& work) { return work.worker >= kRecordedWorkers; });
  for (monitoring::Span& span : frame.spans) {
    const bool is_open_wait = span.state == monitoring::WorkerState::Waiting && span.end >= seconds;
    if (is_open_wait && has_no_samples_left(stats, span.worker))
      span.state = monitoring::WorkerState::Away;
  }
  if (options_.is_compared && spans_ >= kComparedSpans) {
    frame.spans.clear();
    frame.barriers.clear();
    frame.left_out.clear();
  }
  for (const monitoring::Span& span : frame.spans) spans_ += span.begin > seconds_ ? 1 : 0;
  seconds_ = seconds;
  frame.status = status(seconds, stats);
  failures_ = stats.failures.size();
  if (options_.is_trained && std::exchange(version_, stats.version) != stats.version) {
    frame.points.push_back({"loss", step_at(stats.samples.applied), seconds, stats.train_loss});
  }
  for (; options_.is_trained && evaluations_ < stats.evaluations.size(); ++evaluations_) {
    const core::EvaluationStats& each = stats.evaluations[evaluations_];
    const std::uint64_t step = step_at(each.samples);
    if (each.accuracy)
      frame.points.push_back({"test_accuracy", step, to_seconds(each.at), *each.accuracy});
    if (each.loss) frame.points.push_back({"test_loss", step, to_seconds(each.at), *each.loss});
  }
  history_.add(frame);
}

// Speeds are means since the first step.
monitoring::Json SimObserver::status(double seconds, const core::RunStats& stats) const {
  using monitoring::Json;
  const auto per_second = [&](std::uint64_t count) {
    return seconds > 0 ? Json(static_cast<double>(count) / seconds) : Json();
  };
  // The shares of an Outcome end with the last update, unless the time limit has cut the run.
  const bool is_cut = options_.seconds && from_seconds(seconds) >= from_seconds(*options_.seconds);
  const bool ends_with_update = is_finished_ && !is_cut;
  const double measured =
      ends_with_update ? to_seconds(stats.last_applied - stats.started) : seconds;
  monitoring::StateSeconds time{};
  std::uint64_t steps = 0;
  Json workers = Json::array();
  for (std::uint32_t w = 0; w < stats.workers.size(); ++w) {
    const core::WorkerStats& worker = stats.workers[w];
    monitoring::StateSeconds totals = lanes_.totals(w);
    if (is_finished_ || has_no_samples_left(stats, w))
      totals = as_measured(totals, worker, measured);
    std::ranges::transform(time, totals, time.begin(), std::plus());
    steps += worker.steps;
    if (w >= kRecordedWorkers) continue;
    Json& each = workers.emplace_back();
    each["rank"] = w;
    each["present"] = worker.state != core::WorkerStats::State::Out;
    each["seconds"] = monitoring::worker_states_json(totals);
    if (!ended_) continue;  // The dashboard shows only the last status.
    each["steps"] = worker.steps;
    each["steps_per_second"] = per_second(worker.steps);
    if (options_.is_trained) each["samples_per_second"] = per_second(worker.applied.samples);
    if (stats.samples.applied == 0) continue;
    each["samples_share"] = std::min(1.0, static_cast<double>(worker.applied.samples) /
                                              static_cast<double>(stats.samples.applied));
  }
  const double all = monitoring::sum_of(time);
  return {{"phase", ended_ ? "done" : "training"},
          {"policy", options_.policy},
          {"seconds", seconds},
          {"step", step_at(stats.samples.applied)},
          {"progress", progress(seconds, stats)},
          {"steps_per_second", per_second(steps)},
          {"samples_per_second", options_.is_trained ? per_second(stats.samples.applied) : Json()},
          {"time", all > 0 ? monitoring::worker_states_json(time, 1 / all) : Json()},
          {"workers", std::move(workers)}};
}

}  // namespace paceline::experiments
