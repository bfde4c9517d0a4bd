#include "paceline/lockstep/worker/state_transfer.h"

#include <utility>

namespace paceline::lockstep {

void StateTransfer::link_down() {
  fetch_.reset();
  outgoing_.reset();
  incoming_.reset();
}

bool StateTransfer::take(const protocol::ReplicaOffer& offer) {
  incoming_ = IncomingReplica::accept(kCoordinator, offer, model_bytes_, pool_);
  return incoming_.has_value();
}

bool StateTransfer::take(const protocol::Chunk& chunk, const Payload& payload) {
  if (!incoming_) {
    core::decline_transfer(kCoordinator, chunk.number, out_);
    return true;
  }
  if (!incoming_->take(chunk, payload, out_)) return false;
  if (!incoming_->is_done() || has_delivery()) return true;
  backup_ = std::exchange(incoming_, std::nullopt)->replica();
  out_.send(kCoordinator, protocol::Backup{backup_->position});
  return true;
}

void StateTransfer::take(const protocol::ChunksTaken& taken) {
  if (outgoing_) outgoing_->take(taken, out_);
  if (outgoing_ && outgoing_->is_done()) outgoing_.reset();
}

// If the backup is gone, the message that says so is on its way.
void StateTransfer::take(const protocol::FetchReplica& fetch) {
  const bool is_spare = fetch.kind == protocol::FetchReplica::Kind::Backup;
  fetch_ = is_spare ? std::nullopt : std::optional(fetch);
  if (is_spare && backup_) {
    outgoing_ =
        send_replica(kCoordinator, fetch.number, std::nullopt, *backup_, fetch.window_bytes, out_);
  }
}

void StateTransfer::drop_backup() {
  backup_.reset();
  if (!has_delivery()) incoming_.reset();
  out_.send(kCoordinator, protocol::Backup{});
}

std::optional<Action> StateTransfer::wanted_snapshot() const {
  using Kind = protocol::FetchReplica::Kind;
  if (!fetch_) return std::nullopt;
  if (fetch_->kind == Kind::Brief) return Action::BriefSnapshot;
  return fetch_->kind == Kind::Result ? Action::ResultSnapshot : Action::Snapshot;
}

// The request may have changed while the script made the snapshot.
void StateTransfer::give(Action snapshot, Replica replica) {
  const std::optional<Action> wanted = wanted_snapshot();
  if (!wanted || (snapshot != wanted && snapshot != Action::Snapshot)) return;
  if (wanted == Action::BriefSnapshot) replica.model = nullptr;
  if (wanted != Action::Snapshot) replica.state = replica.essential_state();
  outgoing_ =
      send_replica(kCoordinator, fetch_->number, std::nullopt, replica, fetch_->window_bytes, out_);
  fetch_.reset();
}

std::optional<StateTransfer::Delivery> StateTransfer::hand_over() {
  if (!has_delivery() || !incoming_->is_done()) return std::nullopt;
  const IncomingReplica incoming = *std::exchange(incoming_, std::nullopt);
  return Delivery{incoming.replica(), *incoming.load_round()};
}

}  // namespace paceline::lockstep
