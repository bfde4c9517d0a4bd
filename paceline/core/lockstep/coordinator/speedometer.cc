#include "paceline/core/lockstep/coordinator/speedometer.h"

#include <algorithm>
#include <utility>
#include <vector>

namespace paceline::core::lockstep {
namespace {

constexpr double kAboutAsFast = 0.8;  // Least relative speed at which the main worker is fastest.
constexpr double kWindowSeconds = 4;
constexpr std::uint64_t kWindowBatches = 16;
constexpr int kLeastWindows = 3;
constexpr int kLossesInARow = 6;

}  // namespace

// Inherited totals are some seconds old. The fastest worker of the batches since may be lost now.
void Speedometer::begin() {
  const std::uint64_t batches = progress_.new_batches();
  if (batches_ == 0 || batches <= batches_) return;
  stats_.seconds_alone = alone_ *= static_cast<double>(batches) / static_cast<double>(batches_);
  stats_.timed_batches = batches_ = batches;
}

void Speedometer::take(WorkerId worker, const protocol::Report& before,
                       const protocol::Report& report) {
  scripts_[worker] = report.alone;
  new_side_[worker] += to_seconds(duration_of(report.alone.side_nanoseconds) -
                                  duration_of(before.alone.side_nanoseconds));
}

// Perhaps only the main script validates, so its side work counts even on a slow machine.
void Speedometer::update(const Situation& situation, std::span<const Candidate> workers,
                         WorkerId main, bool is_trial) {
  const std::uint64_t batches = progress_.new_batches();
  const std::optional<double> batch = lockstep::seconds_alone(situation, workers);
  if (!batch || batches <= batches_ || seconds() <= 0) return;

  std::vector<Candidate> scripts(workers.begin(), workers.end());
  for (Candidate& script : scripts) {
    const protocol::Report::ScriptTimes& times = scripts_[script.id];
    if (!script.time || times.batch_nanoseconds == 0) continue;
    script.time = {to_seconds(duration_of(times.fixed_nanoseconds)),
                   to_seconds(duration_of(times.batch_nanoseconds)) /
                       static_cast<double>(situation.batch.samples)};
  }
  const double script_batch = std::min(*batch, *lockstep::seconds_alone(situation, scripts));
  const auto speed_of = [&](const Candidate& worker) {
    return worker.time ? std::min(1.0, *batch / worker.time->of(situation.batch.samples)) : 0;
  };
  const auto found = std::ranges::find(workers, main, &Candidate::id);
  const double main_speed = found == workers.end() ? 0 : speed_of(*found);
  const WorkerId fastest =
      main_speed >= kAboutAsFast ? main : std::ranges::max_element(workers, {}, speed_of)->id;
  const double main_side = main_side_ + main_speed * new_side_[main];
  const double fastest_side = fastest_side_ + new_side_[fastest];
  const double alone = alone_ + script_batch * static_cast<double>(batches - batches_) +
                       std::max(main_side, fastest_side) - std::max(main_side_, fastest_side_);
  stats_.speedup = alone / seconds();
  if (is_trial) return;
  overhead_ += (*batch - script_batch) * static_cast<double>(batches - batches_);
  stats_.seconds_alone = alone_ = alone;
  stats_.timed_batches = batches_ = batches;
  main_side_ = main_side;
  fastest_side_ = fastest_side;
  new_side_.clear();
}

std::optional<double> Fallback::review(const Speedometer& speedometer, bool is_joint,
                                       std::size_t workers) {
  const Times now{speedometer.seconds(), speedometer.seconds_of_lone_worker()};
  const std::uint64_t batches = speedometer.batches();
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
