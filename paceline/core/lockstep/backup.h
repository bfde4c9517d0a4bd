#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/coordinator/options.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/core/outbox.h"

namespace paceline::core::lockstep {

// Keeps the coordinator's copy of a replica. It fetches the copy from a worker, passes it on to
// other workers, and writes it as a checkpoint.
//
// Invariant: the copy is never replaced by one that has seen less training, unless it is wrong.
class Backup {
 public:
  Backup(const protocol::Enroll& script, std::uint64_t seed, CheckpointOptions checkpoints,
         std::optional<Replica> first, Outbox& out, RunStats& stats);

  const std::optional<Replica>& replica() const { return replica_; }
  // The copy has seen at least as much training.
  bool covers(const protocol::Position& position) const;

  // Asks the worker for its replica, unless it is asked already.
  void fetch(WorkerId worker);
  bool is_fetching() const { return fetch_.has_value(); }
  // False: the part does not fit, so its sender is broken.
  bool take(WorkerId worker, const protocol::ReplicaPart& part, const Payload& payload);
  void forget(WorkerId worker);    // It will not answer.
  void distrust(WorkerId worker);  // Its replica is wrong, and so is a copy of it.
  void send_to(WorkerId worker, std::uint64_t number) const;

  // A new copy would cost little, compared with the time since the last one.
  bool is_cheap() const;
  // A checkpoint is due. `every` may shorten the configured interval.
  bool is_due(std::uint64_t step, std::optional<Duration> every) const;
  void want_checkpoint() { is_wanted_ = true; }
  // Writes the copy if a checkpoint is wanted, and none is being written.
  void write_if_wanted();
  void write(Save::When when);
  void written(const Saved& saved);
  bool is_writing() const { return writing_ > 0; }

 private:
  struct Fetch {
    WorkerId worker;
    std::uint64_t number = 0;
    Time since{};
    Payload state = {};
  };

  const protocol::Enroll& script_;
  std::uint64_t seed_;
  CheckpointOptions checkpoints_;
  Outbox& out_;
  RunStats& stats_;
  std::size_t model_bytes_ = 0;
  std::optional<Replica> replica_;
  std::optional<WorkerId> source_;  // The copy came from this worker.
  std::optional<Fetch> fetch_;
  std::uint64_t fetches_ = 0;
  Time fetched_{};
  Duration took_{};  // A fetch holds up its worker for about so long.
  bool is_wanted_ = false;
  std::uint32_t writing_ = 0;
  Time written_{};
  Duration write_took_{};
  std::uint64_t written_step_ = 0;
};

}  // namespace paceline::core::lockstep
