#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/transfer.h"

namespace paceline::lockstep {

// These functions treat sorted ranges that do not overlap as a set of positions.
using Ranges = std::vector<protocol::Range>;
void add(Ranges& set, protocol::Range range);
void remove(Ranges& set, protocol::Range range);
std::uint64_t count_of(std::span<const protocol::Range> set);
// Returns the positions before `end` that the set lacks.
Ranges gaps(std::span<const protocol::Range> set, std::uint64_t end);

constexpr bool merges(protocol::Mode mode) { return mode == protocol::Mode::Local; }
constexpr bool exchanges_gradients(protocol::Mode mode) {
  return mode == protocol::Mode::Synchronous;
}

// Returns the id of a replica after `means` exchanges of this round. Workers that begin a round
// with equal replicas, and apply the same means, stay equal. So they derive the id without hashing.
constexpr std::uint64_t common_id(std::uint64_t round, std::uint32_t means) {
  return (round << 8U) | (means & 0xFFU);
}
constexpr std::uint64_t round_of(std::uint64_t common_id) { return common_id >> 8U; }

// A replica is the whole state of a script between two steps. A run can go on from any replica.
struct Replica {
  protocol::Position position;
  Payload model;  // float32 [parameters]. A worker that has `base` gets none.
  Payload state;  // Optimizers, schedulers and epochs, in the script's own format.
  // Size of the state's beginning, which is enough for a worker that keeps its own optimizer.
  std::uint64_t essential_bytes = ~std::uint64_t{0};
  std::uint64_t base = 0;     // Id of a base for merges that equals the model, or 0.
  bool has_optimizer = true;  // False for the result of a completed script.

  Payload essential_state() const {
    return slice(state, 0, std::min<std::uint64_t>(essential_bytes, size_of(state)));
  }
};

std::uint64_t model_bytes_of(const protocol::Enroll& script);

// Offers the replica, and begins its transfer. `load_round` is as in protocol::ReplicaOffer.
core::Sender send_replica(NodeId to, std::uint64_t number, std::optional<std::uint64_t> load_round,
                          const Replica& replica, std::uint64_t window_bytes, core::Outbox& out);

// Collects the replica of an offer.
class IncomingReplica {
 public:
  // Returns null if the offer cannot be a replica of such a model.
  static std::optional<IncomingReplica> accept(NodeId from, const protocol::ReplicaOffer& offer,
                                               std::uint64_t model_bytes, BufferPool& pool);

  bool take(const protocol::Chunk& chunk, const Payload& payload, core::Outbox& out) {
    return receiver_.take(chunk, payload, out);
  }
  bool is_done() const { return receiver_.is_done(); }
  std::optional<std::uint64_t> load_round() const { return offer_.load_round; }
  std::uint64_t step() const { return offer_.position.step; }
  Replica replica() const;  // The transfer must be done.

 private:
  IncomingReplica(protocol::ReplicaOffer offer, core::Receiver receiver)
      : offer_(std::move(offer)), receiver_(std::move(receiver)) {}

  protocol::ReplicaOffer offer_;
  core::Receiver receiver_;
};

// `script` describes the script that the replica belongs to.
core::Checkpoint to_checkpoint(const Replica& replica, const protocol::Enroll& script,
                               std::uint64_t seed);
// Returns false if a run with servers has written it.
bool holds_replica(const core::Checkpoint& checkpoint);
// The error says why the script cannot go on from the checkpoint.
Result<Replica> from_checkpoint(const core::Checkpoint& checkpoint, const protocol::Enroll& script);

// Returns what RunStats::start and a checkpoint tell later scripts about `script`.
nlohmann::json start_of(const protocol::Enroll& script);

}  // namespace paceline::lockstep
