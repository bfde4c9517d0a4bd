#pragma once

#include <map>
#include <optional>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

// A worker's heartbeats come from another thread than its script. So they go on while the script is
// stuck, for example in a deadlocked DataLoader, and silence never reveals the hang. A plain
// timeout would also end healthy scripts, because a load or an evaluation may take minutes.
namespace paceline::core {

// Tells a script that hangs from one that works for long, by the ScriptActivity in its heartbeats.
// The limits are multiples of `timeout`:
//
//                                                  idle             busy
//   a load                                         1, restart       10, restart
//   the first load of a process                    10, restart      20, warning
//   the script's own code, if the run misses it    20, restart      20, warning
//
// A load may always take ten times as long as the run's slowest one, or as long as twenty steps.
//
// Invariant: time without heartbeats counts as no hang, because the worker may have been frozen.
class HangDetector {
 public:
  // With a `timeout` of 0 it finds nothing. The references must outlive the object.
  HangDetector(Duration timeout, Outbox& out, RunStats& stats)
      : timeout_(timeout), out_(out), stats_(stats) {}

  // Takes the heartbeat of a worker that is in the run. If its script hangs, this raises an alert
  // and tells the worker to restart. It returns the failure once for each hang.
  std::optional<Failure> take(WorkerId worker, const protocol::ScriptActivity& activity);

 private:
  struct Watched {
    std::optional<Time> heard;
    Time heard_since{};  // Start of the time without a missed heartbeat.
    bool is_waiting = false;
    std::optional<Time> interrupted;
    std::uint32_t hangs = 0;
    bool is_named = false;  // The user knows that it is busy for long.
  };
  enum class Diagnosis : std::uint8_t { Healthy, Slow, Hung };

  Diagnosis judge_load(WorkerId worker, Duration lasted, Duration idle, bool is_first) const;
  Diagnosis judge_own_code(WorkerId worker, Duration lasted, Duration idle) const;

  Duration timeout_;
  Outbox& out_;
  RunStats& stats_;
  Duration longest_load_{};
  std::map<WorkerId, Watched> watched_;
};

}  // namespace paceline::core
