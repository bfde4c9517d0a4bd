#pragma once

#include <cstdint>
#include <optional>

#include "paceline/lockstep/coordinator/barrier/barrier.h"
#include "paceline/lockstep/coordinator/recovery/repairs.h"

namespace paceline::lockstep {

// Leads one phase of a script (ADR 15). It passes each message to its part. While nothing changes,
// the Scheduler assigns round after round. Otherwise the rounds run out, and the Barrier takes
// over. Neither waits long for a straggler that the others can do without (ADR 20).
class Training {
 public:
  // The open rounds run out, end after their present step, or are abandoned.
  enum class StopMode : std::uint8_t { Drain, Flush, Cancel };

  // `first` is the replica of a checkpoint.
  Training(RunState& run, const protocol::Enroll& script, std::optional<Replica> first);
  Training(const Training&) = delete;  // Its parts refer to each other.

  const Job& job() const { return job_; }
  const ScriptEnds& ends() const { return barrier_.ends(); }
  Replication& replication() { return replication_; }
  Membership& members() { return members_; }
  Scheduler& scheduler() { return scheduler_; }

  // Returns false if the message does not fit, so its sender is broken.
  bool receive(WorkerId member, const protocol::Message& message, const Payload& payload = {});
  void advance();  // Call it after each input, once the first workers are there.
  void tick();
  void wind_down(StopMode stop_mode);  // No round is assigned any more.
  void note_early_end();  // The main script has ended, and the run has its last replica.
  bool fetch_last(bool is_ok) { return barrier_.fetch_last(stop_mode_ < StopMode::Cancel, is_ok); }

 private:
  bool take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload);
  void take(WorkerId worker, const protocol::Report& report);
  void take(WorkerId worker, const protocol::Goodbye& goodbye);
  void relay_evaluation(WorkerId from, const Payload& payload);
  void close_rounds();
  bool mark_stragglers_late();
  void checkpoint_if_due();

  RunState& run_;
  Job job_;
  Replication replication_;
  Membership members_{run_, replication_};
  Rounds rounds_{run_, job_, replication_, members_};
  Stragglers stragglers_{run_, job_, replication_};
  Scheduler scheduler_{run_, job_, replication_, members_, rounds_, stragglers_};
  Barrier barrier_{run_, job_, replication_, members_, rounds_, scheduler_};
  Repairs repairs_{run_, job_, replication_, members_};
  std::optional<StopMode> stop_mode_;
};

}  // namespace paceline::lockstep
