#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <vector>

#include "paceline/lockstep/coordinator/barrier/sync_points.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

// The functions of this file decide what a barrier does next: which replica survives, who may go,
// what the main script needs, and who gets a transfer. These are the rarest paths of a run, and a
// fault in them loses training. So the functions change nothing, and a test can show them any
// situation without a history that leads there.

// The replica from which the run goes on: usually the one that has trained the most samples.
// Without `worker`, it is the coordinator's snapshot.
struct BestReplica {
  protocol::Position position;
  std::optional<WorkerId> worker = {};
};

struct Proposal {
  std::optional<Plan> plan = {};  // Null if the candidates cannot compute a batch.
  std::vector<Candidate> candidates = {};
  Activity activity = Activity::Train;  // A broadcast comes before the plan.
};

struct ScriptEnds {
  // Positions that the ended scripts have trained. It is null until a script ends, and a script
  // that fails does not raise it.
  std::optional<std::uint64_t> trained;
  std::uint64_t step = 0;    // Latest step at which such a script has ended.
  bool is_complete = false;  // The scripts that trained have ended.
};

// What a barrier sees of the run. No round is open, and no worker is unsettled().
struct BarrierView {
  enum class Stage : std::uint8_t { Replica, Departures, Main, Plan, Start };
  struct Copies {
    bool has_best = false;  // The coordinator's snapshot has seen as much as the best replica.
    bool is_fetching = false;
    std::optional<WorkerId> backup = {};  // The keeper of a backup that is better still.
    bool is_disk_better = false;  // Another machine has a checkpoint beyond the best replica.
  };
  struct Recovering {
    std::set<WorkerId> possible = {};  // Workers that could catch up while the others train.
    std::set<WorkerId> near = {};
    std::set<WorkerId> joiners = {};  // Like `possible`, for a plan that merges.
  };

  const Roster& roster;
  const Progress& progress;
  const Job& job;
  const ScriptEnds& ends;
  Stage stage = Stage::Replica;
  std::optional<BestReplica> best = {};
  Copies copies = {};
  // Epoch and end of the best replica's loop. Null unless a worker that can still train has it.
  std::optional<Loop> loop = {};
  Recovering recovering = {};
  SyncPoints::Need main_needs = {};
  std::optional<Proposal> proposal = {};  // Null while a worker holds the barrier.
};

struct BarrierAction {
  enum class Kind : std::uint8_t {
    // These end a pass through the barrier.
    Wait,         // The barrier waits for these workers.
    Recall,       // The run needs these stragglers.
    FetchBackup,  // The coordinator fetches the backup that this worker keeps.
    AwaitDisk,    // The agent fetches another machine's checkpoint, or gives up on it.
    Restart,      // No replica is left, so these scripts restart.
    Revive,       // No worker that can train has the best replica, so this one gets it.
    ServeMain,    // The main script is at a sync point. If it is named, it gets the best replica.
    EndEpoch,     // The worker may give a snapshot first.
    Broadcast,    // One merge brings the best weights to the plan's workers.
    Begin,        // The run adopts the plan, and these workers get the best replica.
    // After these the barrier decides again.
    Accept,    // The run goes on from the best replica.
    Complete,  // The training is over.
    Fetch,     // The coordinator fetches the best replica before its worker leaves.
    Release,   // The worker may go.
    // The run adopts the best replica's epoch. These workers stay, though their scripts have ended.
    Enter,
    Recover,  // The worker catches up while the others train.
    Join,     // The worker gets the base of merges while the others train.
    Proceed,  // The main script needs nothing.
    Propose,  // The scheduler proposes the next plan.
  };
  Kind kind = Kind::Wait;
  std::set<WorkerId> workers = {};
  EpochEnds epoch_ends = {};
  bool needs_optimizer = true;  // For Begin.
  bool operator==(const BarrierAction&) const = default;
};

BarrierAction decide(const BarrierView& view);

// Whether a member may leave at a barrier. The first case that fits counts, and only Free leaves.
enum class LeaveCase : std::uint8_t {
  Unreported,   // It may have come back with the last model, so its report comes first.
  Needed,       // It was not told to leave, and it still trains or runs the main script.
  HasLastCopy,  // The best replica could be lost with it, so the coordinator fetches that first.
  Lingers,      // Its training has ended, and the main script may begin another one.
  KeepsResult,  // Its script has ended with the last model, which is not saved yet.
  Free,
};

LeaveCase leave_case_of(const BarrierView& view, WorkerId worker);  // The view must have `best`.

// Returns the workers whose reports a barrier must await.
std::set<WorkerId> unsettled(const Roster& roster);
// Returns the stragglers that have not reported.
std::set<WorkerId> away(const Roster& roster);
std::optional<BestReplica> find_best_replica(const Roster& roster, const Plan& plan,
                                             const std::optional<Replica>& snapshot);
// Returns a worker that has ended with the best replica, because a script that runs may not answer.
BestReplica find_prompt_source(const Roster& roster, const BestReplica& best);
// Whether the main script has ended, and this replica has all the steps that it has announced.
bool is_result(const Roster& roster, const protocol::Position& position);
// These two need the view's best replica.
std::optional<Loop> find_loop(const BarrierView& view);
bool is_epoch_over(const BarrierView& view);
// Returns the idle workers that have no part, and are in an earlier epoch than the run.
EpochEnds skipped_epochs(const Roster& roster, const Plan& plan, std::uint64_t epoch);

}  // namespace paceline::lockstep
