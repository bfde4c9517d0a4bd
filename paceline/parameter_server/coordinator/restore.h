#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>

#include "paceline/core/machines.h"
#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/membership/failure_detector.h"
#include "paceline/parameter_server/coordinator/options.h"

// After a lost server, the newest weights are usually in the memory of some worker, and the newest
// optimizer state is in a checkpoint on some disk. Neither need be on the leader's host (ADR 11).
namespace paceline::parameter_server {

// Restore finds the model with which new servers begin. Each trusted worker offers its cached
// weights when it joins, and Restore fetches the newest ones over that worker's link. If another
// host has a newer checkpoint, it waits: the agent then gets that file for the next coordinator, or
// gives up on it (cluster/checkpoint_search.h).
//
// Invariants:
//   (1) no worker that has answered, and no listed checkpoint, is newer than the result;
//   (2) it waits Timeouts::silence for the offers, and twice as long for each piece of weights.
class Restore {
 public:
  struct Parts {
    const CoordinatorOptions& options;
    core::Outbox& out;
    const core::Machines& machines;
    const FailureDetector& detector;
    core::CheckpointStats& stats;
  };
  explicit Restore(Parts parts);

  void take(WorkerId worker, const protocol::Join& join);
  void take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload);
  void take(WorkerId worker, const protocol::Pong& pong);
  void forget(WorkerId worker);  // Its process or its host is gone.

  // Call it after each of those, and on each tick. Returns true once model() is the result.
  bool advance();
  const std::shared_ptr<const core::Checkpoint>& model() const {
    return model_;
  }  // Null: none is left.

 private:
  struct Fetch {
    WorkerId worker;
    std::unique_ptr<Draft> weights;
    std::uint64_t bytes = 0;  // Those that have arrived.
    std::uint64_t ping = 0;   // The last Ping before the open request.
  };

  core::SavedProgress progress() const {
    return model_ ? model_->saved_progress() : core::SavedProgress{};
  }
  std::uint64_t offered(WorkerId worker) const {
    return offers_.at(worker).cached->progress.samples;
  }
  std::optional<WorkerId> best_worker() const;
  bool awaits_checkpoint(std::uint64_t weights);
  void give_up_if_late();
  void ask();
  void finish_fetch();
  void reject(WorkerId worker, const std::string& why);

  Parts parts_;
  std::shared_ptr<const core::Checkpoint> model_;
  std::set<WorkerId> awaited_;
  std::set<WorkerId> rejected_;
  std::map<WorkerId, protocol::Join> offers_;  // Each has Join::cached.
  std::optional<Fetch> fetch_;
  Time waits_since_;
};

}  // namespace paceline::parameter_server
