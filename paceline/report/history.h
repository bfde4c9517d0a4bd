#pragma once

#include <optional>

#include "paceline/base/result.h"
#include "paceline/report/frame.h"

namespace paceline::report {

// A History folds a run's frames into what its page shows. Its size has a bound that does not
// depend on the run's length: it thins out curves and lanes, and keeps only the last spans.
class History {
 public:
  // Frames may be missing. After a change of the leader their times begin anew.
  void add(const Frame& frame);

  // Returns the last frame's status, or null before the first one.
  const Json& status() const;

  // Returns a run as docs/reference/json.md describes it under "The page's data". Of the spans and
  // barriers it has only those that end after `since`.
  Json to_json(std::optional<double> since = {}) const;
  // Reads what to_json() has returned without `since`. Anybody may have written it.
  static Result<History> from_json(const Json& json);
};

}  // namespace paceline::report
