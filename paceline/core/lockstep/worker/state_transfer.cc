#include "paceline/core/lockstep/worker/state_transfer.h"

#include <utility>

namespace paceline::core::lockstep {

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
    decline_transfer(kCoordinator, chunk.number, out_);
    return true;
  }
  if (!incoming_->take(chunk, payload, out_)) return false;
  if (!incoming_->is_done() || has_delivery()) return true;
  spare_ = std::exchange(incoming_, std::nullopt)->replica();
  out_.send(kCoordinator, protocol::Spare{spare_->position});
  return true;
}

void StateTransfer::take(const protocol::ChunksTaken& taken) {
  if (outgoing_) outgoing_->take(taken, out_);
  if (outgoing_ && outgoing_->is_done()) outgoing_.reset();
}

// If the spare is gone, the message that says so is on its way.
void StateTransfer::take(const protocol::FetchReplica& fetch) {
  fetch_ = fetch.is_spare ? std::nullopt : std::optional(fetch);
  if (fetch.is_spare && spare_) {
    outgoing_ = send_replica(kCoordinator, fetch.number, 0, *spare_, fetch.window_bytes, out_);
  }
}

void StateTransfer::take(const protocol::Spare&) {
  spare_.reset();
  if (!has_delivery()) incoming_.reset();
  out_.send(kCoordinator, protocol::Spare{});
}

// The request may have changed while the script made a brief snapshot.
void StateTransfer::give(Replica replica) {
  if (wants_brief()) {
    replica.model = nullptr;
    replica.state = replica.essential_state();
  } else if (!replica.model) {
    return;
  }
  if (const auto fetch = std::exchange(fetch_, std::nullopt)) {
    outgoing_ = send_replica(kCoordinator, fetch->number, 0, replica, fetch->window_bytes, out_);
  }
}

std::optional<StateTransfer::Delivery> StateTransfer::hand_over() {
  if (!has_delivery() || !incoming_->is_done()) return std::nullopt;
  const IncomingReplica incoming = *std::exchange(incoming_, std::nullopt);
  return Delivery{incoming.replica(), incoming.round()};
}

}  // namespace paceline::core::lockstep
