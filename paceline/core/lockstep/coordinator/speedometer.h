#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>

#include "paceline/core/lockstep/coordinator/progress.h"
#include "paceline/core/lockstep/planner/choice.h"

namespace paceline::core::lockstep {

// Compares the run's whole time since its first step with the time that the fastest worker would
// need alone, for the same batches and the script's side work (stopwatch.h). It copies its totals
// to the statistics, and a new coordinator goes on from them.
class Speedometer {
 public:
  Speedometer(const Progress& progress, SplitStats& stats) : progress_(progress), stats_(stats) {}

  double seconds() const { return progress_.seconds(); }
  double seconds_of_lone_worker() const { return alone_ + overhead_; }
  std::uint64_t batches() const { return batches_; }

  void begin();  // This coordinator assigns its first round.
  void take(WorkerId worker, const protocol::Report& before, const protocol::Report& report);
  // `workers` include those that are late or sit out. A trial's times count only until it ends.
  void update(const Situation& situation, std::span<const Candidate> workers, WorkerId main,
              bool is_trial);

 private:
  const Progress& progress_;
  SplitStats& stats_;
  double alone_ = stats_.seconds_alone;
  std::uint64_t batches_ = stats_.timed_batches;
  double overhead_ = 0;  // Seconds by which a lone worker would be slower than the script alone.
  std::map<WorkerId, protocol::Report::ScriptTimes> scripts_;
  std::map<WorkerId, double> new_side_;  // Seconds of side work that are not counted yet.
  double main_side_ = 0;                 // The main worker's side work, at the fastest one's speed.
  double fastest_side_ = 0;
};

// Estimates miss some costs, such as stalls for which the run must wait. If the workers keep losing
// time together, the Fallback lets one train alone. The pause before the next attempt is ten times
// as long as the failed one, and doubles each time. A further worker ends the pause.
class Fallback {
 public:
  // Call it after each round that is no trial. While one worker should train alone, it returns the
  // speed-up that the workers have reached together.
  std::optional<double> review(const Speedometer& speedometer, bool is_joint, std::size_t workers);

 private:
  struct Times {
    double run = 0;  // seconds
    double alone = 0;
    double loss() const { return 0.97 * run - alone; }  // The margin covers errors of `alone`.
  };
  struct Window {
    Times began;
    std::uint64_t first_batch = 0;
    bool is_joint = false;  // Several workers have trained in it.
  };
  struct Attempt {
    Times total;
    double worst_loss = 0;
    int windows = 0;
    int losses = 0;  // in a row
  };
  struct Pause {
    double until = 0;  // seconds of the run
    double speedup = 0;
    std::size_t workers = 0;
  };

  bool fails_with(Times window);

  std::optional<Window> window_;
  Attempt attempt_;
  std::optional<Pause> pause_;
  double pause_over_attempt_ = 10;
};

}  // namespace paceline::core::lockstep
