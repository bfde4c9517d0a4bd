#include "paceline/core/lockstep/coordinator/speedometer.h"

#include <algorithm>
#include <utility>

namespace paceline::core::lockstep {
namespace {

constexpr double kAboutAsFast = 0.8;  // Least relative speed at which the main worker is fastest.
constexpr double kWindowSeconds = 4;
constexpr std::uint64_t kWindowBatches = 16;
constexpr int kLeastWindows = 3;
constexpr int kLossesInARow = 6;

}  // namespace

Speedometer::Speedometer(RunStats& stats, const RunHistory& history) : stats_(stats) {
  if (history.before) inherited_at_ = history.before->now;
}

// Inherited statistics are some seconds old, and may be older than the first step. No batch counts
// without its time.
void Speedometer::begin(Time now) {
  SplitStats& split = *stats_.split;
  SampleCounts& counts = stats_.samples;
  const std::uint64_t batches = counts.applied - std::min(counts.applied, counts.before);
  if (stats_.started == Time{}) {
    stats_.started = batches > 0 ? inherited_at_.value_or(now) : now;
    stats_.last_applied = now;
    if (!inherited_at_) counts.before += batches;
  } else if (split.timed_batches > 0 && batches > split.timed_batches) {
    // The fastest worker of those batches may be lost now.
    split.seconds_alone *= static_cast<double>(batches) / static_cast<double>(split.timed_batches);
    split.timed_batches = batches;
  }
}

void Speedometer::take(WorkerId worker, const protocol::Report& before,
                       const protocol::Report& report) {
  new_side_[worker] +=
      to_seconds(duration_of(report.side_nanoseconds) - duration_of(before.side_nanoseconds));
}

// Perhaps only the main script validates, so its side work counts even on a slow machine.
void Speedometer::update(const Situation& situation, std::span<const Candidate> workers,
                         WorkerId main, bool is_trial) {
  SplitStats& split = *stats_.split;
  const SampleCounts& counts = stats_.samples;
  const std::uint64_t batches = counts.applied - std::min(counts.applied, counts.before);
  const std::optional<double> batch = seconds_alone(situation, workers);
  const double seconds = to_seconds(stats_.last_applied - stats_.started);
  if (!batch || batches <= split.timed_batches || seconds <= 0) return;

  const auto speed_of = [&](const Candidate& each) {
    return each.time ? std::min(1.0, *batch / each.time->of(situation.batch.samples)) : 0;
  };
  const auto found = std::ranges::find(workers, main, &Candidate::id);
  const double main_speed = found == workers.end() ? 0 : speed_of(*found);
  const WorkerId fastest =
      main_speed >= kAboutAsFast ? main : std::ranges::max_element(workers, {}, speed_of)->id;
  const double main_side = main_side_ + main_speed * new_side_[main];
  const double fastest_side = fastest_side_ + new_side_[fastest];
  const double alone = split.seconds_alone +
                       *batch * static_cast<double>(batches - split.timed_batches) +
                       std::max(main_side, fastest_side) - std::max(main_side_, fastest_side_);
  split.speedup = alone / seconds;
  if (is_trial) return;
  split.seconds_alone = alone;
  split.timed_batches = batches;
  main_side_ = main_side;
  fastest_side_ = fastest_side;
  new_side_.clear();
}

std::optional<double> Fallback::review(const RunStats& stats, bool is_joint, std::size_t workers) {
  const Times now{to_seconds(stats.last_applied - stats.started), stats.split->seconds_alone};
  const std::uint64_t batches = stats.split->timed_batches;
  if (pause_ && now.run < pause_->until && workers <= pause_->workers) return pause_->speedup;
  if (std::exchange(pause_, std::nullopt) || !window_) window_ = {now, batches};
  window_->is_joint |= is_joint;
  const Times window{now.run - window_->began.run, now.alone - window_->began.alone};
  if (window.run < kWindowSeconds || batches < window_->first_batch + kWindowBatches) return {};
  if (!std::exchange(*window_, {now, batches}).is_joint || !fails_with(window)) return {};
  const Times total = std::exchange(attempt_, {}).total;
  const Times failed =
      total.loss() > 0 ? total : Times{kLossesInARow * window.run, kLossesInARow * window.alone};
  pause_ = {now.run + pause_over_attempt_ * failed.run, failed.alone / failed.run, workers};
  pause_over_attempt_ *= 2;
  return pause_->speedup;
}

// One bad window may be an accident, such as a death. Losses in a row outweigh earlier gains.
bool Fallback::fails_with(Times window) {
  attempt_.total = {attempt_.total.run + window.run, attempt_.total.alone + window.alone};
  attempt_.worst_loss = std::max(attempt_.worst_loss, window.loss());
  attempt_.losses = window.loss() > 0 ? attempt_.losses + 1 : 0;
  if (++attempt_.windows < kLeastWindows || attempt_.losses == 0) return false;
  return attempt_.total.loss() > attempt_.worst_loss || attempt_.losses >= kLossesInARow;
}

}  // namespace paceline::core::lockstep
