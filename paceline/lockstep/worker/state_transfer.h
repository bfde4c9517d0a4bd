#pragma once

#include <cstdint>
#include <optional>

#include "paceline/lockstep/replica.h"
#include "paceline/lockstep/worker/script_state.h"

namespace paceline::lockstep {

// Moves replicas between a worker and its coordinator, while the script does something else. It
// also keeps the worker's backup (protocol::Backup).
//
// Invariants: (1) the script never gets a partial replica; (2) only the backup outlives a link.
class StateTransfer {
 public:
  StateTransfer(const protocol::Enroll& script, core::Outbox& out, BufferPool& pool)
      : model_bytes_(model_bytes_of(script)), out_(out), pool_(pool) {}

  void link_down();

  // Returns false if the message does not fit.
  bool take(const protocol::ReplicaOffer& offer);
  bool take(const protocol::Chunk& chunk, const Payload& payload);
  void take(const protocol::ChunksTaken& taken);
  void take(const protocol::FetchReplica& fetch);
  void drop_backup();

  std::optional<Action> wanted_snapshot() const;
  void give(Action snapshot, Replica replica);  // Sends the replica if it has all that is wanted.

  struct Delivery {
    Replica replica;
    std::uint64_t round = 0;
  };
  // The script must load a replica before it does anything else.
  bool has_delivery() const { return incoming_ && incoming_->load_round(); }
  std::optional<Delivery> hand_over();  // Null while the replica is in flight.
  const std::optional<Replica>& backup() const { return backup_; }

 private:
  std::uint64_t model_bytes_;
  core::Outbox& out_;
  BufferPool& pool_;
  std::optional<protocol::FetchReplica> fetch_;
  std::optional<core::Sender> outgoing_;
  std::optional<IncomingReplica> incoming_;
  std::optional<Replica> backup_;
};

}  // namespace paceline::lockstep
