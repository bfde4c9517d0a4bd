#pragma once

#include <cstdint>
#include <optional>

#include "paceline/lockstep/coordinator/state/run_state.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

// Keeps the coordinator's copy of a replica. Only the workers have the model, so without this copy
// their loss would lose all training. It is also the source of checkpoints and state transfers. A
// fetch holds up its worker, so the class measures that cost, and callers keep it to a small share
// of the time.
//
// Invariants: (1) the copy is never replaced by one that has seen less training, unless it is
// wrong; (2) its weights are finite.
class Snapshots {
 public:
  using Kind = protocol::FetchReplica::Kind;
  struct Taken {
    bool fits = true;    // False if the sender is broken.
    Status finite = {};  // Result of check_finite() after the last chunk.
  };

  Snapshots(const RunState& run, const protocol::Enroll& script, std::optional<Replica> first);

  const std::optional<Replica>& replica() const { return replica_; }
  const std::optional<Replica>& brief() const { return brief_; }  // It has no model.
  std::uint64_t model_bytes() const { return model_bytes_; }
  // The copy has seen at least as much training.
  bool covers(const protocol::Position& position) const;

  // Asks the worker for its replica or its backup, unless it is asked already.
  void fetch(WorkerId worker, Kind kind = Kind::Whole);
  bool is_fetching() const { return fetch_.has_value(); }
  bool is_receiving() const { return fetch_ && fetch_->incoming; }
  // Returns false if the message does not fit, so its sender is broken.
  bool take(WorkerId worker, const protocol::ReplicaOffer& offer);
  Taken take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload);
  void forget(WorkerId worker);  // It will not answer.
  // Its replica is wrong, and so is a copy of it. Returns true if the copy is dropped.
  bool invalidate(WorkerId worker);

  // Whether the time since the last copy is at least `times` the cost of a new one.
  bool is_cheap(int times = 50) const { return age() >= times * took_; }
  Duration cost() const { return took_; }
  Duration age() const { return run_.out.now() - fetched_; }
  bool is_due(std::uint64_t step) const;  // A checkpoint is due.
  // The script's last step has begun, so its result will soon replace any copy.
  bool is_near_end(std::uint64_t step) const;
  void want_checkpoint() { is_wanted_ = true; }
  // Writes the copy if a checkpoint is wanted, and none is being written.
  void write_if_wanted();
  void drop_optimizer();  // Nobody trains on from the copy.
  void write(core::Save::When when);
  void written(const core::Saved& saved);
  // Call it if the previous phase has begun a checkpoint that is still being written.
  void inherit_write() { ++writing_; }
  bool is_writing() const { return writing_ > 0; }

 private:
  struct Fetch {
    WorkerId worker;
    std::uint64_t number = 0;
    Kind kind = Kind::Whole;
    // Arrival of the ReplicaOffer. The cost counts from here, because until then the script may
    // have been busy with its own work.
    Time offered{};
    std::optional<IncomingReplica> incoming = {};
    Status finite = {};
  };
  struct Write {
    Time began;
    std::uint64_t step = 0;
    Duration took{};
  };

  const RunState& run_;
  const protocol::Enroll& script_;
  std::uint64_t model_bytes_ = model_bytes_of(script_);
  std::optional<Replica> replica_;
  std::optional<WorkerId> source_;  // The worker that the copy came from.
  std::optional<Replica> brief_;
  std::optional<Fetch> fetch_;
  std::uint64_t fetches_ = 0;
  Time fetched_ = run_.out.now();
  Duration took_{};  // Estimated time for which a fetch holds up its worker.
  bool is_wanted_ = false;
  std::uint32_t writing_ = 0;
  Write written_{run_.out.now(), replica_ ? replica_->position.step : 0};
  bool is_final_ = false;  // The copy is the run's result.
};

}  // namespace paceline::lockstep
