#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/decision_log.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/script_states.h"

// The shards lie on several servers, and change with each update. A separate request would reach
// the servers at different versions, and save a model that never existed. So the request is sent
// inside a decision, and training need not pause.
namespace paceline::parameter_server {

// Collects checkpoints, and has them written. A checkpoint is the state after one numbered
// decision. Each server sends its shard when it has carried out that decision, while the run trains
// on.
//
// Invariants: (1) all shards of a checkpoint have the same version; (2) periodic checkpoints take a
// twentieth of the time at most; (3) the main script's state is never newer than the shards. It
// could otherwise be in an epoch that the resumed run has not reached; (4) a checkpoint has all
// reasons that the verdict has when it is written, and the last one those of the run's end.
class Checkpointer {
 public:
  Checkpointer(const CoordinatorOptions& options, core::Outbox& out, const Roster& roster,
               const Strategy& strategy, const DecisionLog& log, ScriptStates& scripts,
               core::RunStats& stats);

  // Begins training, with `samples` already applied.
  void start(std::uint64_t samples);

  bool is_writing() const { return writing_ > 0; }
  bool is_idle() const { return !is_deferred_ && !collection_ && !is_writing(); }
  bool is_due(std::uint64_t samples) const;

  // Asks the main script for its state, and drops an open collection. If it returns true, call
  // begin() only after take_deferred() has returned true.
  bool defer();
  bool is_deferred() const { return is_deferred_; }
  bool take_deferred();

  // Adds the request for the shards to `decide`, which must be the next decision.
  void begin(protocol::Decide& decide, Version version, protocol::RunProgress progress);
  // Returns the checkpoint if this shard completes it.
  std::optional<core::Checkpoint> take(std::uint32_t server, const protocol::ShardState& state,
                                       const Payload& payload);
  // The server has answered a ping. True: its shard was lost on the way, and the collection ends.
  bool abandon_if_lost(std::uint32_t server);
  std::optional<std::uint32_t> missing_server() const;

  void write(core::Save::When when, core::Checkpoint checkpoint);
  // is_periodic: the run goes on training.
  void written(const core::Saved& saved, bool is_periodic);

 private:
  struct Collection {
    std::uint64_t number = 0;
    std::uint64_t decision = 0;  // The last decision that the checkpoint includes.
    Time since{};
    core::Checkpoint checkpoint;
  };
  struct Last {
    Time at{};
    std::uint64_t samples = 0;
    Duration collecting{};
    Duration took{};  // to collect and write it
  };

  Duration unmeasured_cost() const;
  void add_reasons(core::Checkpoint& checkpoint) const;
  void rewrite_if_reasons_changed();

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  const Strategy& strategy_;
  const DecisionLog& log_;
  ScriptStates& scripts_;
  core::RunStats& stats_;
  bool is_deferred_ = false;
  bool lacks_script_state_ = false;  // Of the newest checkpoint.
  std::optional<Collection> collection_;
  std::optional<core::Save> final_;  // The run's last checkpoint, until it is written.
  std::uint64_t number_ = 0;
  std::uint32_t writing_ = 0;  // checkpoints
  std::uint64_t newest_ = 0;   // Checkpoint::samples of the last write.
  Last last_;
};

}  // namespace paceline::parameter_server
