#include "paceline/parameter_server/coordinator/slowdown_watch.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::parameter_server {
namespace {

constexpr const char* kCodec = "--compression lowrank:4";
constexpr double kLimitingLoad = 1.0 / 3;

}  // namespace

std::optional<std::string> SlowdownWatch::take(Time now, WorkerId worker,
                                               const protocol::Progress& progress) {
  constexpr double kMinSeconds = 5;
  constexpr std::uint64_t kMinStepsPerWorker = 4;
  if (has_warned_) return std::nullopt;
  std::optional<std::string> warning;
  std::optional<std::string> advice;
  if (window_) {
    const Work first{.waited_before = stats_.workers[worker.value].waited};
    Work& work = window_->workers.try_emplace(worker, first).first->second;
    work.compute_seconds += to_seconds(core::duration_of(progress.compute_nanoseconds));
    work.gradients += progress.gradients;
    work.bytes += static_cast<double>(progress.pushed_bytes + progress.pulled_bytes);
    const double seconds = to_seconds(now - window_->begin);
    if (++window_->steps < kMinStepsPerWorker * window_->workers.size() || seconds < kMinSeconds)
      return std::nullopt;
    const double in_steps = seconds - std::max(0.0, side_seconds() - window_->side_seconds_before);
    warning = judge(in_steps);
    if (!warning) advice = recommend_codec(in_steps);
  }
  window_ = Window{now, stats_.samples.applied, side_seconds()};
  has_warned_ = was_slow_ && warning;
  was_slow_ = warning.has_value();
  return has_warned_ ? warning : advice;
}

// One machine would also spend the main script's time for validating and saving.
double SlowdownWatch::side_seconds() const {
  const std::uint32_t main = roster_.machines().main().value;
  return main < stats_.workers.size() ? stats_.workers[main].timing.side_seconds : 0;
}

// Returns the time of a whole batch on this worker alone, or infinity if that is unknown.
double SlowdownWatch::batch_seconds(WorkerId worker) const {
  const Work& work = window_->workers.at(worker);
  const double seconds = options_.stream_unit == StreamUnit::Batches
                             ? stats_.workers[worker.value].cost.batch
                             : work.compute_seconds / std::max(work.gradients, 1.0);
  return seconds > 0 ? seconds : HUGE_VAL;
}

std::optional<std::string> SlowdownWatch::judge(double seconds) const {
  constexpr double kSlow = 0.9;  // The margin covers the noise of a short window.
  const double batches = static_cast<double>(stats_.samples.applied - window_->applied_before) /
                         static_cast<double>(options_.batch_size);
  if (seconds <= 0 || batches == 0 || !core::could_train_alone(stats_)) return std::nullopt;
  const auto time_of = [&](const auto& entry) { return batch_seconds(entry.first); };
  const WorkerId fastest = std::ranges::min_element(window_->workers, {}, time_of)->first;
  if (window_->workers.size() < 2 && !stats_.workers[fastest.value].link) return std::nullopt;
  const double speedup = batches * batch_seconds(fastest) / seconds;
  if (speedup >= kSlow) return std::nullopt;
  return cat("this run is slower than one machine: it has ", fixed(speedup, 2),
             " times the speed of ", name_of(stats_, fastest), " alone. ",
             network_cause(seconds).value_or(other_cause(fastest, seconds)));
}

// The times of all links add up, because the workers share the servers' link.
std::pair<double, core::LinkStats> SlowdownWatch::link_load(double seconds) const {
  double transfer_seconds = 0;
  core::LinkStats slowest{.bytes_per_second = HUGE_VAL};
  for (const auto& [worker, work] : window_->workers) {
    const std::optional<core::LinkStats>& link = stats_.workers[worker.value].link;
    // A host that was busy when it joined has measured far less than its link now carries.
    if (!link || work.bytes > 2 * link->bytes_per_second * seconds) continue;
    transfer_seconds += work.bytes / link->bytes_per_second;
    if (link->bytes_per_second < slowest.bytes_per_second) slowest = *link;
  }
  return {transfer_seconds / seconds, slowest};
}

bool SlowdownWatch::can_use_codec() const {
  const GradientCode* const code = strategy_.code();
  return stats_.bytes.compression != Compression::LowRank && (!code || code->takes_lossy_pushes());
}

// Compression does nothing against a round trip, so only the time of the bytes counts.
std::optional<std::string> SlowdownWatch::recommend_codec(double seconds) {
  if (seconds <= 0 || !stats_.bytes.advice.empty()) return std::nullopt;
  const auto [load, link] = link_load(seconds);
  const bool is_limited = load >= kLimitingLoad && can_use_codec();
  if (!std::exchange(was_limited_by_links_, is_limited) || !is_limited) return std::nullopt;
  stats_.bytes.advice = cat(kCodec, " would send far fewer bytes, but may learn a little less");
  return cat("the network limits this run, with ", to_string(link), ". ", stats_.bytes.advice);
}

std::optional<std::string> SlowdownWatch::network_cause(double seconds) const {
  const auto [load, link] = link_load(seconds);
  if (load < kLimitingLoad) return std::nullopt;
  return cat("The network is the limit, with ", to_string(link), ". Try ",
             can_use_codec() ? cat(kCodec, ", ") : "", "a larger batch or a faster network");
}

std::string SlowdownWatch::other_cause(WorkerId fastest, double seconds) const {
  const Work& work = window_->workers.at(fastest);
  const double waited = to_seconds(stats_.workers[fastest.value].waited - work.waited_before);
  const double exchanged = seconds - waited - work.compute_seconds;
  if (strategy_.splits_data() && waited > exchanged)
    return "That worker waits for the slowest group. Give that group's partitions to a faster host";
  if (!options_.code.empty() && work.compute_seconds > seconds / 2)
    return "The gradient code's extra computation is the limit. Try more workers, or no code";
  if (waited > exchanged) {
    return "That worker waits for slower ones. Try a policy that waits less, or leave out the "
           "slowest machine";
  }
  return "A step is too short for the cost of its push, update and pull. Try a larger batch, or "
         "free some cores";
}

}  // namespace paceline::parameter_server
