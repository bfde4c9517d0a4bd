#pragma once

#include <optional>
#include <string>

#include "paceline/lockstep/worker/round_queue.h"
#include "paceline/lockstep/worker/state_transfer.h"
#include "paceline/lockstep/worker/worker_link.h"

namespace paceline::lockstep {

struct WorkerOptions {
  std::string coordinator;  // its address
  protocol::Enroll script;
  std::uint64_t seed = 1;
  // The first weights become its base, so that a worker on another host may need no copy.
  bool keeps_origin = false;
};

// Tells a script what to do next, and tells the coordinator where the script is.
//
// Invariant: the worker reports, gives its replica and loads one only between two steps.
class ScriptLoop {
 public:
  // An order for a script that has no round.
  struct IdleOrder {
    Action action;  // Audit or Calibrate.
    protocol::PartRule rule;
    protocol::Audit audit;
  };

  // What the coordinator wants. The script learns of it when it asks next.
  struct Orders {
    std::uint64_t flush = 0;  // Last round that should end early.
    std::uint64_t roll_call = 0;
    std::optional<protocol::EpochOver> over;
    std::optional<IdleOrder> idle;
    bool wake = false;  // Ends linger().
  };

  ScriptLoop(const WorkerOptions& options, WorkerLink& link, ScriptState& script,
             RoundQueue& rounds, StateTransfer& transfer)
      : options_(options), link_(link), script_(script), rounds_(rounds), transfer_(transfer) {}

  // ---- between two steps. The script repeats each call until Train, Return, Behind or Over.

  // The script's loop is in that epoch, and ends before the step `until`. Return may also mean that
  // the replica has reached `sync_step` (protocol::Report).
  Action next(std::uint64_t epoch, std::uint64_t until, std::uint64_t sync_step = 0);
  // The script has left its loop early. This merges its local steps.
  Action flush();
  // The script has ended. Its replica stays available until Over.
  Action finish(bool is_valid);
  // Like finish(), for a script that stays in case the main script begins another training, such as
  // the next fold. It then answers Return.
  Action linger(bool is_valid) { return orders_.wake ? Action::Return : finish(is_valid); }
  // Only a snapshot has an argument.
  // `base` is 1 if the model equals the script's base.
  void done(Replica snapshot = {});
  // Only MergeTask::Kind::AdoptOrigin gives the checksums of the base and the optimizers' state.
  void end_task(double base_norm, std::uint64_t hash = 0, std::uint64_t optimizer_hash = 0);
  const Replica& restoring() const { return restoring_; }
  std::uint64_t run_epoch() const {
    return orders_.over ? orders_.over->run_epoch : script_.position.epoch;
  }

  // ---- in a step. RoundQueue::step() has the other calls.
  Outcome await_mean();
  // `sample` has the same few weights on all workers, or is empty.
  void end_step(std::vector<float> sample = {});
  // The script has undone a failed or refused step. The run assigns the step again.
  void abort_step();

  // ---- for the Worker
  Orders& orders() { return orders_; }
  void link_down();
  void report();  // Sends nothing without news.

 private:
  // The script has said this in its last call.
  struct Loop {
    std::uint64_t epoch = 0;
    std::uint64_t until = 0;
    bool has_ended = false;
    bool is_valid = true;
    std::uint64_t sync_step = 0;
  };

  Time now() const { return link_.out().now(); }
  std::optional<Action> merge();
  std::optional<Action> pending_action();
  std::optional<Action> wind_down();
  Action answer(Action action);
  Action restore(const Replica& replica, std::uint64_t round);
  void give_replica(Action snapshot, Replica replica);

  const WorkerOptions& options_;
  WorkerLink& link_;
  ScriptState& script_;
  RoundQueue& rounds_;
  StateTransfer& transfer_;
  Orders orders_;
  std::optional<protocol::Report> reported_;  // Null on a new link.
  std::optional<Loop> loop_;                  // Null until the script asks, also after Restore.
  Action doing_ = Action::Wait;               // The action that awaits the script's done().
  Time doing_since_{};
  Replica restoring_;
};

}  // namespace paceline::lockstep
