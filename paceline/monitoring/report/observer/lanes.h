#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/observer/lane.h"
#include "paceline/monitoring/report/observer/timeline.h"

namespace paceline::monitoring {

// Lanes reads from a coordinator's messages what each worker does. It serves both families of
// roles, live and simulated. The coordinator's loop owns it.
//
// A worker says only after a step how long it has computed. So a finished step is split as it was
// measured. Where a frame ends inside a step, the split follows the worker's step before.
class Lanes {
 public:
  Lanes() = default;
  Lanes(Lanes&&) = delete;  // Each lane refers to the timeline.

  // Call these with each input and output of the coordinator.
  void on_input(Time now, const core::Input& input);
  void on_output(Time now, const core::Output& output);

  // Moves all that is new into the frame. Its `seconds` count from `stats.started`, and
  // describe the present. The lanes begin and end with the training.
  void drain_into(Frame& frame, const core::RunStats& stats);
  // Returns the worker's seconds under this coordinator, up to the last drain_into().
  StateSeconds totals(std::uint32_t worker) const { return timeline_.totals(worker); }

 private:
  Lane* find(NodeId node);
  Lane& lane_of(std::uint32_t worker, bool is_lockstep, Time now);
  void on_decide(Time now, const protocol::Decide& decide);
  void on_commit(Time now, const protocol::Commit& commit);

  Timeline timeline_;                         // In seconds of the run's clock.
  std::vector<std::unique_ptr<Lane>> lanes_;  // [workers] Null until the worker takes part.
  std::optional<Time> known_;  // Start of the wait of a worker that a drain finds without a lane.
  bool has_ended_ = false;
  std::uint32_t servers_ = 0;
  std::uint64_t decided_ = 0;
  protocol::ExchangeId committed_;
  std::uint32_t commits_ = 0;  // Number of workers that have got that Commit.
};

}  // namespace paceline::monitoring
