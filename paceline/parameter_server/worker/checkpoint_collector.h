#pragma once

#include <cstdint>
#include <optional>

#include "paceline/parameter_server/worker/shard_client.h"

// A host without a majority has no coordinator that could write a checkpoint. A worker's cached
// model lacks the optimizer's state, although the servers with that state may still run. So a
// worker can collect a whole checkpoint by itself. That changes nothing on the servers.
namespace paceline::parameter_server {

// Asks the worker's script for its state, and then each server for its shard.
//
// Invariants: (1) all shards of the result have the same version; (2) the result has the script's
// state, if there is one. Otherwise it would hide an older checkpoint with that state.
class CheckpointCollector {
 public:
  CheckpointCollector(core::Outbox& out, const ServerLinks& links) : out_(out), links_(links) {}

  // `model` gives the tensors, the sizes of the shards and all that no server knows.
  void begin(core::Checkpoint model, bool awaits_script);
  bool is_open() const;  // False after a timeout, although a late answer still counts.
  void abandon() { collection_.reset(); }

  void take_script_state(const Payload& state);
  // Returns the checkpoint if this shard completes it.
  std::optional<core::Checkpoint> take(std::uint32_t server, const protocol::ShardState& head,
                                       const Payload& payload);

 private:
  struct Collection {
    core::Checkpoint checkpoint;
    Time since{};
    bool awaits_script = false;
  };
  void ask_servers();

  core::Outbox& out_;
  const ServerLinks& links_;
  std::optional<Collection> collection_;
  std::uint64_t number_ = 1ULL << 62U;  // The requests of a ScriptStateClient count from 1.
};

}  // namespace paceline::parameter_server
