#include "paceline/monitoring/report/history/history.h"

#include <algorithm>
#include <cmath>

namespace paceline::monitoring {
namespace {

// Seconds by which the run's clock may shift without counting as new. Frames come twice a second.
constexpr double kClockSlack = 1;
// Seconds after which a first frame means that the monitor has missed the beginning.
constexpr double kLateStart = 10;

bool is_run_time(double seconds) { return seconds >= 0 && seconds <= kMaxSeconds; }

}  // namespace

// Moves the history's clock to the frame. That clock never goes back.
void History::advance(const Frame& frame) {
  if (!is_run_time(frame.seconds) || !is_run_time(frame.began)) return;
  if (frame.began == 0 && began_ > 0) return;  // A new coordinator has not made a step yet.
  const bool has_moved = began_ > 0 && std::abs(frame.began - began_) > kClockSlack;
  const bool has_fallen = offset_ + frame.seconds < seconds_ - kClockSlack;
  if (has_moved || has_fallen) {
    // The wall clocks say how long the run stood still, but two machines' clocks may differ.
    const double earliest = has_moved && has_fallen ? seconds_ : seconds_ - frame.seconds;
    offset_ = std::max(earliest, has_moved ? offset_ + frame.began - began_ : offset_);
    events_.add_coordinator(seconds_);
  }
  if (has_moved || began_ == 0) began_ = frame.began;
  seconds_ = std::clamp(round_seconds(offset_ + frame.seconds), seconds_, kMaxSeconds);
}

Curve* History::curve_of(const std::string& name) {
  if (const auto found = curves_.find(name); found != curves_.end()) return &found->second;
  const std::string valid = valid_text(name, kMaxPointName);
  const bool has_room = curves_.size() - curves_.count("loss") < kMaxCurves - 1;
  return has_room || valid == "loss" || curves_.contains(valid) ? &curves_[valid] : nullptr;
}

void History::add(const Frame& frame) {
  const double before = seconds_;
  advance(frame);
  const auto own_time = [&](double seconds) {
    return std::isnan(seconds) ? seconds_ : std::clamp(offset_ + seconds, 0.0, seconds_);
  };
  for (const Point& point : frame.points) {
    if (Curve* curve = curve_of(point.name)) {
      const double at = frame.began == 0 && began_ > 0 ? seconds_ : own_time(point.seconds);
      curve->add(at, static_cast<double>(point.step), point.value, point.weight);
    }
  }
  for (const Span& span : frame.spans)
    spans_.add({span.worker, span.state, own_time(span.begin), own_time(span.end)});
  for (const double at : frame.barriers) spans_.add_barrier(own_time(at));
  for (const LeftOut& work : frame.left_out)
    spans_.add_left_out({work.worker, own_time(work.begin), own_time(work.end)});

  // The totals of all that a late monitor has missed do not say what happened when.
  const bool is_late = status_.is_null() && frame.began > 0 && seconds_ - before > kLateStart;
  overview_.add(frame.status, seconds_, is_late ? seconds_ : offset_);
  if (!frame.status.is_object()) return;
  Json status = valid_json(frame.status);
  events_.compare(status_, status, seconds_, offset_);
  status_ = std::move(status);
}

void History::resume(double trained) {
  earlier_ = trained;
  status_ = nullptr;
  began_ = 0;
  resumed_ = offset_ = seconds_;
}

const Json& History::status() const { return status_; }

Json History::to_json(std::optional<double> since) const {
  // An ordered object copies its members when it grows, so each gets its keys first.
  Json run = {{"name", field(status_, "run")},
              {"seconds", seconds_},
              {"clock",
               {{"offset", offset_},
                {"began", began_},
                {"resumed", resumed_},
                {"earlier_seconds", earlier_}}},
              {"status", nullptr},
              {"curves", Json::object()},
              {"timeline",
               {{"overview", nullptr},
                {"spans_from", 0},
                {"barriers", nullptr},
                {"left_out", nullptr},
                {"spans", nullptr}}},
              {"events", nullptr}};
  run.get_ref<Json::object_t&>().reserve(16);  // Callers add their fields.
  run["status"] = status_;
  run["curves"].get_ref<Json::object_t&>().reserve(curves_.size());
  for (const auto& [name, curve] : curves_) run["curves"][name] = curve.to_json();
  run["timeline"]["overview"] = overview_.to_json();
  spans_.write(run["timeline"], since);
  run["events"] = events_.to_json();
  return run;
}

Result<History> History::from_json(const Json& json) {
  const auto seconds = number(json, "seconds");
  const Json& curves = field(json, "curves");
  const Json& timeline = field(json, "timeline");
  if (!seconds || !is_run_time(*seconds) || !curves.is_object() || !timeline.is_object()) {
    return fail(Code::Corruption, "the run's history has no valid seconds, curves or timeline");
  }
  History history;
  history.seconds_ = *seconds;
  const double offset = number(field(json, "clock"), "offset").value_or(0);
  const double began = number(field(json, "clock"), "began").value_or(0);
  history.offset_ = std::clamp(offset, -kMaxSeconds, *seconds);
  history.resumed_ = std::clamp(number(field(json, "clock"), "resumed").value_or(0), 0.0, *seconds);
  const double earlier = number(field(json, "clock"), "earlier_seconds").value_or(history.resumed_);
  history.earlier_ = std::clamp(earlier, 0.0, kMaxSeconds);
  history.began_ = is_run_time(began) ? began : 0;
  if (field(json, "status").is_object()) history.status_ = valid_json(field(json, "status"));
  for (const auto& [name, points] : curves.get_ref<const Json::object_t&>()) {
    if (Curve* curve = history.curve_of(name)) *curve = Curve::from_json(points);
  }
  history.spans_ = RecentSpans::from_json(timeline, *seconds);
  history.overview_ = Overview::from_json(field(timeline, "overview"), history.status_, *seconds);
  history.events_ = EventLog::from_json(list(json, "events"), history.status_, *seconds);
  return history;
}

}  // namespace paceline::monitoring
