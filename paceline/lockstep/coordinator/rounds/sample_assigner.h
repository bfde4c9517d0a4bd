#pragma once

#include <cstdint>

#include "paceline/lockstep/coordinator/rounds/round.h"

namespace paceline::lockstep {

// Assigns the samples of the next steps to the workers of the plan. A step that cannot be repeated
// may lose a worker's positions. They go into a backlog, which later steps train. Without it, each
// failure would silently drop samples from the epoch.
//
// Invariant: between two barriers, each position is in one round at most.
class SampleAssigner {
 public:
  SampleAssigner(const RunState& run, const Job& job) : run_(run), job_(job) {}

  std::uint64_t next_step() const { return step_; }
  void begin_at(const protocol::Position& position, std::uint64_t epoch);

  // Fills the round with steps before `until`, or else with an extra step for the backlog.
  void split_batches(Round& round, std::uint64_t until);

 private:
  void take_steps(Round& round, std::uint64_t until);
  void assign_backlog(Round& round, std::uint64_t step);
  bool is_backlog_urgent() const { return run_.guard.suspect() && !backlog_.empty(); }
  protocol::Range backlog_front() const;
  void add_backlog(Round::Share& share, std::uint64_t step, std::uint64_t max_count);

  const RunState& run_;
  const Job& job_;
  const std::uint64_t global_batch_ = job_.script.global_batch;
  const sync::Batching& batch_ = job_.planner_input.batch;
  std::uint64_t epoch_ = 0;
  std::uint64_t epoch_start_ = 0;  // First step that was assigned in the epoch.
  std::uint64_t closed_ = 0;       // Step of the last sync point.
  std::uint64_t step_ = 0;         // First step that no round has yet.
  Ranges backlog_;                 // Positions of earlier steps that no round has.
};

}  // namespace paceline::lockstep
