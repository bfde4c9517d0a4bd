#pragma once

#include <optional>
#include <string>

#include "paceline/cluster/best_model_search.h"
#include "paceline/cluster/checkpoint_search.h"
#include "paceline/cluster/coordinator_keeper.h"
#include "paceline/cluster/early_checkpoints.h"
#include "paceline/cluster/link_advice.h"
#include "paceline/cluster/reports.h"
#include "paceline/cluster/restarts.h"
#include "paceline/cluster/shard_planner.h"
#include "paceline/cluster/termination.h"

namespace paceline::cluster {

// When a host comes or goes, shards, the coordinator and the main worker may need new
// places. Agents that chose for themselves could start two servers for one shard. So only the
// leader plans. It may be lost in the middle of a change, and therefore plans each time from the
// committed map and the reports, which its successor gets too.
//
// A Planner makes the leader's decisions for one term. It turns reports, silence and what the
// coordinator says into the next map, or into a termination that ends the run.
//
// Invariants:
//   (1) all that the next leader must know is in the map or in the hosts' reports;
//   (2) if nothing new happens, planning again changes nothing;
//   (3) no loss on another host ends the run, except that of a main script without a successor.
class Planner {
 public:
  // With `begins_the_run`, the map's coordinator has never been started.
  Planner(Parts parts, bool begins_the_run);

  Reports& reports() { return reports_; }
  void take(const CheckpointFetched& fetched);
  // The first call makes this host the map's leader. Call it before any other change of the map.
  // `former_silence` says how long ClusterMap::leader has been silent.
  void take_over(ClusterMap& map, Duration former_silence);
  // Call it before the requests change the map, because some may have queued during a freeze.
  void expire_token(ClusterMap& map);
  // `map` is a copy of the committed map, and the caller proposes it if it has changed.
  void plan(ClusterMap& map);
  // Supervises the coordinator. `is_current` says that no change of the map is under way.
  void match(const ClusterMap& map, Time lease, bool is_current);
  const std::optional<Termination>& termination() const { return termination_; }

 private:
  void learn(ClusterMap& map) const;
  void plan_stop(ClusterMap& map);
  void finish_removals(ClusterMap& map);
  void plan_shards(ClusterMap& map);
  void plan_move(ClusterMap& map);
  void follow_plan(ClusterMap& map, bool needs_generation);
  void watch_coordinator(ClusterMap& map);
  bool recover(ClusterMap& map, const Loss& loss, bool needs_generation);
  void next_coordinator(ClusterMap& map, bool needs_generation, Time not_before);
  const core::RunStats* stats() const;

  Parts parts_;
  Reports reports_;
  ShardPlanner shards_;
  CoordinatorKeeper coordinator_;
  CheckpointSearch checkpoints_{parts_, reports_};
  BestModelSearch best_model_{parts_};
  EarlyCheckpoints early_checkpoints_{parts_};
  LinkAdvice link_advice_{parts_};
  Restarts restarts_;  // Losses of the coordinator and of this host's shards.
  bool begins_the_run_;
  bool has_taken_over_ = false;
  std::optional<Time> stopping_since_;
  std::optional<Time> expels_at_;    // Time at which the expelled hosts leave the map.
  Time asks_to_move_{};              // Earliest time to ask the coordinator to move the shards.
  std::optional<Loss> lost_server_;  // A loss that the run cannot survive.
  std::string token_;                // The token that expires at `token_expires_at_`.
  Time token_expires_at_{};          // In real time: a freeze must not extend the lifetime.
  std::optional<std::uint32_t> saved_for_;  // The leaving main worker that delays the move.
  std::optional<Termination> termination_;
};

}  // namespace paceline::cluster
