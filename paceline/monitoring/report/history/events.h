#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/monitoring/report/frame.h"

namespace paceline::monitoring {

// An EventLog finds a run's events in the differences between its statuses. Each kind has a bound
// of its own, so that frequent checkpoints do not push out a lost machine.
class EventLog {
 public:
  // `before` is null for the first status. The status's own times are `offset` behind `now`.
  void compare(const Json& before, const Json& status, double now, double offset);
  void add_coordinator(double seconds);

  Json to_json() const;
  // Skips damaged events.
  static EventLog from_json(const Json& json, const Json& status, double now);

 private:
  enum class Kind : std::uint8_t {
    Joined,
    Left,
    Choice,
    Checkpoint,
    Alert,
    Coordinator,
    Ended,
    Late,
    Back
  };
  struct Event {
    Kind kind;
    double seconds;
    std::optional<std::size_t> rank;
    std::string text;
  };

  void add(Kind kind, double seconds, std::optional<std::size_t> rank, std::string_view text);
  void compare_workers(const Json& status, double now, bool is_news);
  void compare_stalls(const Json& before, const Json& status, double now, double offset);

  std::vector<Event> events_;  // Ordered by time.
  // A new coordinator's first statuses have no workers and no choice, so the log remembers both.
  std::vector<bool> is_present_;
  std::string choice_;
  double last_seconds_ = 0;
};

}  // namespace paceline::monitoring
