#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <vector>

#include "paceline/core/outbox.h"

namespace paceline::lockstep {

// Two replicas with the same id have the same weights and optimizer state.
struct ReplicaId {
  std::uint64_t weights = 0;
  std::uint64_t optimizer = 0;
  bool operator==(const ReplicaId&) const = default;
};
inline ReplicaId id_of(const protocol::Position& position) {
  return {position.weights, position.optimizer};
}

// Keeps the means of the newest synchronous steps. A straggler that has missed a few steps applies
// these means, and then has the others' weights and optimizer state. Without the journal, each
// short stall would cost a state transfer, which with Adam is three times the model, up and down.
// Only steps for which Replayer::needs_means() holds are kept. Any other step empties the journal.
//
// Invariants: (1) each step leads to the replica of the next one, and the last step to the run's;
// (2) the means take at most 256 MiB, or six vectors if that is more.
class Journal {
 public:
  struct Exchange {
    std::map<std::uint32_t, Payload> means;  // by the index of the bucket
    protocol::Commit commit;
  };
  struct Step {
    protocol::Assign assign;  // Without parts.
    std::vector<Exchange> exchanges;
  };

  explicit Journal(double vector_bytes);

  // The run has this replica now. Steps that do not lead to it are dropped.
  void move_to(ReplicaId replica);
  void append(Step step);

  std::size_t capacity() const { return capacity_; }  // exchanges
  // Returns the steps from `replica` to the run's, or null if the journal lacks some.
  std::optional<std::size_t> lag(ReplicaId replica) const;
  // Sends the step after `replica` as this round, and returns its result. Needs a lag above 0.
  ReplicaId replay(ReplicaId replica, WorkerId worker, std::uint64_t round,
                   core::Outbox& out) const;

 private:
  std::size_t capacity_;
  std::size_t size_ = 0;                         // exchanges
  std::deque<ReplicaId> replicas_{ReplicaId{}};  // [steps + 1]
  std::deque<Step> steps_;
};

}  // namespace paceline::lockstep
