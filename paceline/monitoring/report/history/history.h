#pragma once

#include <map>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/monitoring/report/history/curve.h"
#include "paceline/monitoring/report/history/events.h"
#include "paceline/monitoring/report/history/worker_states.h"

namespace paceline::monitoring {

// A History folds a run's frames into what its dashboard shows. Its size has a bound that does not
// depend on the run's length: it thins out curves and timelines, and keeps only the last spans.
class History {
 public:
  // Later metrics get no curve. The training loss always gets one.
  static constexpr std::size_t kMaxCurves = 64;

  // Frames may be missing. After a change of the leader their times begin anew.
  void add(const Frame& frame);

  // The next frames are those of a run that resumes this one. Its time 0 is the present.
  // `trained` is the training time so far, in seconds.
  void resume(double trained);

  // Returns the last frame's status, or null before the first one.
  const Json& status() const;

  // Returns a run as docs/reference/json.md describes it under "Dashboard data". Of the
  // spans, barriers and left-out work it has only those that end after `since`.
  Json to_json(std::optional<double> since = {}) const;
  // Reads what to_json() has returned without `since`. Anybody may have written it.
  static Result<History> from_json(const Json& json);

 private:
  void advance(const Frame& frame);
  Curve* curve_of(const std::string& name);

  Json status_;
  double seconds_ = 0;  // The time of the last frame on the history's own clock.
  double offset_ = 0;   // The present leader's time 0, on the history's clock.
  double began_ = 0;    // The present leader's time 0, as Unix time.
  double resumed_ = 0;  // The present run's time 0, on the history's clock.
  double earlier_ = 0;  // Training time of the runs before the present one.
  std::map<std::string, Curve> curves_;
  RecentSpans spans_;
  Overview overview_;
  EventLog events_;
};

}  // namespace paceline::monitoring
