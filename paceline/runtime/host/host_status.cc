#include "paceline/runtime/host/host_status.h"

#include <algorithm>
#include <utility>

namespace paceline::runtime {

void HostStatus::take(Fetcher::News news) {
  if (view_.map->leader == view_.self) return;
  if (!news.history.is_null() && options_.on_history) {
    options_.on_history(news.history);
    const monitoring::Json& newest = monitoring::field(news.history, "newest_frame");
    frame_.began = monitoring::number(newest, "began").value_or(0);
    frame_.seconds = monitoring::number(newest, "seconds").value_or(0);
  }
  if (news.stats)
    take(std::make_shared<const core::RunStats>(
        in_own_time(std::move(*news.stats), options_.now())));
  const monitoring::Frame known{frame_.began, frame_.seconds};
  std::vector<monitoring::Frame> fresh;
  for (monitoring::Frame& frame : news.frames) {
    // The history has the curves up to its newest frame.
    const bool is_old =
        frame.began == known.began ? frame.seconds <= known.seconds : frame.began == 0;
    if (known.began == 0 || !is_old) {
      fresh.push_back(std::move(frame));
    } else if (&frame == &news.frames.back()) {  // A new leader's clock may be behind.
      fresh.push_back({frame.began, frame.seconds, std::move(frame.status)});
    }
  }
  for (monitoring::Frame& frame : merge_frames(std::move(fresh))) show(std::move(frame));
  if (news.frames.empty()) return;
  pause_ = news.delay;
  if (options_.on_pause) options_.on_pause(news.delay);
}

void HostStatus::take(std::shared_ptr<const core::RunStats> stats) {
  if (stats->training && !setup_seconds_) {
    setup_seconds_ = std::max(0.0, to_seconds(stats->started));
  }
  stats_ = stats;
  handler_.see(std::move(stats));
}

void HostStatus::show(monitoring::Frame frame) {
  frame_ = {frame.began, frame.seconds, view_.with_hosts(frame.status)};
  framed_ = options_.now();
  pause_ = {};
  watch();
  handler_.see(frame);
  frame.status = view_.complete(std::move(frame.status));
  if (options_.on_frame) options_.on_frame(frame);
}

// A coordinator without a lease still makes frames, so their age alone does not tell.
std::optional<monitoring::Outdated> HostStatus::judge() const {
  if (view_.map->ended) return std::nullopt;
  const double since = view_.outdated ? view_.outdated->since : frame_.seconds;
  const double age = to_seconds(options_.now() - framed_);
  if (!agent_.has_majority()) return view_.describe_wait(since, age);
  const std::string phase = monitoring::text(frame_.status, "phase");
  const bool expects_frames = !phase.empty() && phase != "starting" && phase != "done";
  const bool is_silent = age > monitoring::kMaxStatusSeconds + to_seconds(pause_);
  return expects_frames && is_silent ? std::optional(monitoring::silence_since(since, age))
                                     : std::nullopt;
}

// While the status is outdated, this host repeats the last frame with that mark.
void HostStatus::watch() {
  constexpr Duration kOutdatedEvery = std::chrono::seconds(1);
  const bool has_changed = view_.outage != agent_.outage();
  if (has_changed) view_.outage = agent_.outage();
  std::optional<monitoring::Outdated> outdated = judge();
  if (!has_changed && outdated.has_value() == view_.outdated.has_value() &&
      (!outdated || options_.now() - outdated_shown_ < kOutdatedEvery))
    return;
  view_.outdated = std::move(outdated);
  outdated_shown_ = options_.now();
  handler_.see(view_);
  if (view_.outdated && !frame_.status.is_null() && options_.on_frame)
    options_.on_frame({frame_.began, frame_.seconds, view_.complete(frame_.status)});
}

}  // namespace paceline::runtime
