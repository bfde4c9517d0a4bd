#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>

#include "paceline/core/lockstep/planner/choice.h"
#include "paceline/core/options.h"
#include "paceline/core/run_stats.h"

namespace paceline::core::lockstep {

// Compares the run's whole time since its first step with the time that the fastest worker would
// need alone, for the same batches and the script's side work (stopwatch.h). Its totals are in the
// statistics, so a new coordinator goes on from them.
class Speedometer {
 public:
  Speedometer(RunStats& stats, const RunHistory& history);

  void begin(Time now);  // This coordinator assigns its first round.
  void take(WorkerId worker, const protocol::Report& before, const protocol::Report& report);
  // `workers` include those that are late or sit out. A trial's times count only until it ends.
  void update(const Situation& situation, std::span<const Candidate> workers, WorkerId main,
              bool is_trial);

 private:
  RunStats& stats_;
  std::optional<Time>
      inherited_at_;  // Time of the statistics that an earlier coordinator has left.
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
  std::optional<double> review(const RunStats& stats, bool is_joint, std::size_t workers);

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
