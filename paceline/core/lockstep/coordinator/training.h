#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/core/lockstep/coordinator/code_advisor.h"
#include "paceline/core/lockstep/coordinator/copies.h"
#include "paceline/core/lockstep/coordinator/findings.h"
#include "paceline/core/lockstep/coordinator/retries.h"
#include "paceline/core/lockstep/coordinator/rounds.h"
#include "paceline/core/lockstep/coordinator/slice_check.h"
#include "paceline/core/lockstep/coordinator/speedometer.h"
#include "paceline/core/lockstep/coordinator/sync_points.h"

namespace paceline::core::lockstep {

using Chooser = std::function<decltype(choose)>;

struct Options {
  std::uint32_t workers = 1;           // Workers on this host, if `machines` is empty.
  std::vector<Machine> machines = {};  // The run's hosts when the coordinator starts.
  std::uint64_t seed = 1;
  std::uint64_t budget = 0;       // Batches until the run stops. With 0 the script decides.
  std::uint64_t local_steps = 0;  // With 0 the run chooses, and with 1 every step is exact.
  bool must_split = false;        // The run splits batches even if one worker alone is faster.
  bool takes_over = true;         // Otherwise the run waits for late workers.
  bool is_exact = false;          // No merges and no lossy compression.
  std::optional<Compression> compression = {};  // If null, the run chooses.
  std::string code = {};
  Timeouts timeouts = {};
  QuorumOptions quorum = {};
  CheckpointOptions checkpoints = {};
  RecordingOptions recording = {};
  // `resume` is the newest checkpoint, also after the death of a coordinator.
  RunHistory history = {};
  Chooser choose = lockstep::choose;  // The simulator forces changes of plan with another one.
};

// Leads the training of a script (ADR 15). While nothing changes, it assigns round after round.
// Otherwise it lets the open rounds run out, and holds a barrier:
//
//   find the best replica -> let departing workers go -> end the epoch, or choose a plan
//                         -> copy the replica to the workers that lack it -> assign again
//
// Each step of the barrier may have to wait. It then begins anew with the next input, from the
// reports of the workers, so it has no state of its own. Neither a round nor the barrier waits long
// for a worker that the others can do without (ADR 20).
//
// Invariants: (1) all workers of the plan have the same replica when they begin a round after a
// barrier; (2) one of them is trusted, and each copy comes from a trusted worker.
class Training {
 public:
  // `first` is the replica of a checkpoint. All references must outlive the object.
  Training(const Options& options, const protocol::Enroll& script, std::optional<Replica> first,
           Members& members, Guard& guard, Outbox& out, RunStats& stats, BufferPool& pool);
  Training(const Training&) = delete;  // Its parts refer to each other.

  // These return false if the message does not fit, so that its sender is broken.
  bool take(WorkerId worker, const protocol::Piece& piece, const Payload& payload);
  bool take(WorkerId worker, const protocol::Extension& extension, const Payload& payload);
  bool take(WorkerId worker, const protocol::Mean& mean, const Payload& payload);
  bool take(WorkerId worker, const protocol::ReplicaOffer& offer, const Payload&);
  bool take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload);
  void take(WorkerId worker, const protocol::ChunksTaken& taken) { copies_.take(worker, taken); }
  void take(WorkerId worker, const protocol::Spare& spare) { copies_.take(worker, spare); }
  bool take(WorkerId worker, const protocol::Offer& offer, const Payload&);
  void take(WorkerId worker, const protocol::Gathered& gathered) { rounds_.take(worker, gathered); }
  void take(WorkerId worker, const protocol::RollCall& call) { rounds_.take(worker, call); }
  void take(WorkerId worker, const protocol::Unreachable& news) { rounds_.take(worker, news); }
  void take(WorkerId worker, const protocol::Report& report);
  void take(WorkerId worker, const protocol::Goodbye& goodbye);
  void take(WorkerId worker, const protocol::Finding& finding);
  void lost(WorkerId worker);  // The members have removed it.

  void advance();  // Call it after each input, once the first workers are there.
  void tick();

  // No round is assigned any more. The open ones run out, end after their present step, or are
  // abandoned.
  enum class StopMode : std::uint8_t { Drain, Flush, Cancel };
  void wind_down(StopMode stop_mode);
  // Fetches the best replica after wind_down(). True: the coordinator has it, or there is none.
  bool secure();
  bool is_complete() const { return is_complete_; }  // The scripts that trained have ended.
  // The coordinator lacks steps of a script that has ended, or has fewer than `batches` batches.
  bool has_lost_the_result(std::uint64_t batches) const;
  bool has_seen_an_end() const { return ended_after_.has_value(); }  // of any script
  // Why the run must end, such as weights that are not finite, or a merge that stays too large.
  const std::optional<std::string>& failure() const { return failure_; }
  std::uint64_t epoch() const { return epoch_; }
  double step_seconds() const { return plan_.step_seconds; }
  Findings& findings() { return findings_; }
  Snapshots& snapshots() { return snapshots_; }

 private:
  // The replica that has seen most. The coordinator has it if no worker does.
  struct Lead {
    protocol::Position position;
    std::optional<WorkerId> worker;
  };

  std::optional<Lead> find_lead();
  bool recovers_spare(const std::optional<Lead>& lead);
  bool holds(WorkerId worker, const protocol::Position& position, bool with_optimizer);
  std::vector<Candidate> candidates(const Lead* lead);
  bool has_trusted(const auto& by_worker) const {
    return std::ranges::any_of(by_worker,
                               [&](const auto& each) { return members_.is_trusted(each.first); });
  }
  bool has_main_ended();
  void advance_once();
  void follow_rule();
  bool is_settled();
  void hold_barrier();
  void complete(const Lead& lead);
  void restart_those_without_replica();
  void expel(WorkerId worker, FailureCause cause, const std::string& why);
  bool keeps_the_result(WorkerId worker, const Lead& lead);
  bool release_departing(const Lead& lead, bool has_holders);
  void revive(const Lead& lead);
  bool serves_main(const Lead& lead, bool is_epoch_over);
  void end_epoch(const Lead& lead);
  void begin_rounds(const Lead& lead);
  std::optional<Plan> next_plan(std::span<const Candidate> candidates);
  bool are_in_epoch(const Plan& plan, const Lead& lead);
  void continue_rounds();
  void assign();
  bool has_copy_of(const Lead& lead);
  void tell(WorkerId worker, protocol::EpochOver over);
  void tell_those_behind();
  void adopt(Plan plan, std::span<const Candidate> candidates);
  void learn(const Rounds::Closed& closed);
  void measure_speedup();
  void keep_steps_whole();
  void repair(const DriftCheck::Verdict& verdict);
  void discard_replica(WorkerId worker, const Error& why);
  void obey_guard();
  void note_progress(const protocol::Position& position);
  void checkpoint_if_due();

  // ---- training_late.cc
  bool excuse_late_workers();
  std::optional<Holdup> holdup_at_barrier();
  bool recalls_for(const std::optional<Lead>& lead);
  bool recall_all();
  bool awaits_main(const Lead& lead, bool is_over);
  bool awaits_followers(const Lead& lead);
  bool sends_to_follow(const Plan& plan, const Lead& lead);
  void note_early_end();
  void feed_merges(WorkerId worker);
  bool publishes_change(const Plan& plan, const Lead& lead, std::span<const Candidate> all);
  bool is_anybody_due();

  const protocol::Enroll script_;
  const bool takes_over_;
  const Chooser choose_;
  Members& members_;
  Outbox& out_;
  RunStats& stats_;
  Situation situation_;
  Plan plan_;
  Guard& guard_;
  Findings findings_{out_, *stats_.split};
  SliceCheck check_{script_, situation_, members_, findings_, out_, stats_};
  Retries retries_;
  Journal journal_{situation_.float32_bytes};
  MergeLog merge_log_{situation_.float32_bytes};
  Rounds rounds_;
  Snapshots snapshots_;
  Copies copies_{snapshots_, members_, out_, stats_};
  CatchUp catch_up_{situation_, plan_, journal_, snapshots_, copies_, members_, out_, stats_};
  CodeAdvisor advisor_{situation_, members_, out_, stats_};
  ElasticBarrier barrier_{situation_, plan_, catch_up_, members_, out_, stats_};
  Speedometer speedometer_;
  Fallback fallback_;
  SyncPoints sync_points_;

  Plan explained_;                   // The plan that the user was told of.
  std::size_t explained_among_ = 0;  // Most workers among which a plan was explained.
  Time chosen_at_{};
  Time repaired_at_{};
  std::uint64_t epoch_ = 0;     // Epoch of the scripts that train.
  std::uint64_t until_ = 0;     // First step after that epoch.
  std::set<WorkerId> awaited_;  // The workers at which the last pass through the barrier stopped.
  bool wants_barrier_ = false;
  std::optional<StopMode> stop_mode_;  // Set when the run winds down.
  bool is_complete_ = false;
  std::optional<std::string> failure_;
  // Null until a script ends. Only scripts that end in order raise it, to their positions.
  std::optional<std::uint64_t> ended_after_;
};

}  // namespace paceline::core::lockstep
