#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>

#include "paceline/lockstep/coordinator/membership/stragglers.h"
#include "paceline/lockstep/coordinator/rounds/all_reduce.h"
#include "paceline/lockstep/coordinator/rounds/merge_guard.h"
#include "paceline/lockstep/coordinator/rounds/sample_assigner.h"

namespace paceline::lockstep {

// What a round has shown.
struct ClosedRound {
  protocol::Mode mode = protocol::Mode::Alone;
  Encoding encoding = {};
  std::optional<double> exchange_seconds = {};   // Wait of the worker that came last.
  std::map<WorkerId, std::uint64_t> parts = {};  // Positions of each worker that has finished.
  bool is_collective = false;
  bool is_audit = false;
  std::optional<WorkerId> reference = {};  // Set if one worker has had the audit's whole step.
  DriftCheck::Comparison comparison = {};
  bool is_finite = true;  // False if a worker has reported a norm or a weight that is not.
  double seconds = 0;  // From its assignment, or from the end of the round before, until its end.
  std::map<WorkerId, double> own_seconds = {};  // Each script's time for `parts`, without waiting.
  bool is_timed = true;        // False if it was aborted, or if its step may be short.
  bool has_new_sizes = false;  // A script may have compiled in it.
};

// The parts that carry out rounds. They outlive a change of mode.
struct RoundParts {
  const RunState& run;
  const Job& job;
  Replication& replication;
  OpenRounds open{run};
  SampleAssigner assigner{run, job};
  AllReduce all_reduce{run, job, open};
  DriftCheck drift{};
};

// All that differs between the rounds of two modes. The rules have no state of their own. This base
// class serves a worker that trains alone.
class RoundRules {
 public:
  struct Traits {
    // A round is one step that all workers make together. Otherwise it can end after any step.
    bool is_one_step = false;
    // A worker applies its steps before the others learn of them, so they can be lost or wrong.
    bool has_unsent_steps = false;
  };

  explicit RoundRules(RoundParts& parts) : parts_(parts) {}
  virtual ~RoundRules() = default;
  virtual Traits traits() const { return {}; }

  // ---- assigning
  virtual bool has_room() const;   // Another round may follow the open ones now.
  virtual void prepare(Round&) {}  // The round has its workers and its route.

  // ---- an exchange
  // Called while an exchange is under way.
  virtual bool must_abort(Round&) { return false; }
  virtual void committed(Round&, const Round::Exchange&, const protocol::Commit&) {}

  // ---- reports
  // Returns the steps that the worker has made in the round.
  virtual std::uint64_t finished(WorkerId worker, Round& round, const protocol::Report& report);
  virtual void close(Round& round, ClosedRound& closed);

  // ---- stragglers
  // Returns who waits for whom in the round's exchange, if the run could go on without the latter.
  virtual std::optional<Wait> wait_in(const Round&) const { return std::nullopt; }
  virtual void mark_late(WorkerId straggler);  // Nobody waits for it.

 protected:
  RoundParts& parts_;
  const RunState& run_ = parts_.run;
  OpenRounds& open_ = parts_.open;
};

std::unique_ptr<RoundRules> make_rules(protocol::Mode mode, RoundParts& parts);

}  // namespace paceline::lockstep
