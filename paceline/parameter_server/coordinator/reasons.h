#pragma once

#include <cstddef>
#include <map>
#include <vector>

#include "paceline/core/options.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

// Each checkpoint of a script has the reasons of its verdict (core/verdict.h). These parts bring
// the reasons from a checkpoint into the run, and from the run to the workers.
namespace paceline::parameter_server {

// Returns the doubt about a checkpoint that lacks the main script's newest state.
core::Difference missing_script_state();

// Adds the reasons of `history.resume`, if there is such a checkpoint.
void inherit_reasons(const core::RunHistory& history, core::RunStats& stats);

// A worker that has lost its coordinator writes a checkpoint by itself (worker/cached_model.h). So
// it gets each reason as a Finding. An edit has the effect Note.
//
// Invariant: a worker has all reasons of a version before it gets that version's CommitMarker.
class ReasonRelay {
 public:
  // Both references outlive the object.
  ReasonRelay(core::Outbox& out, const core::RunStats& stats) : out_(out), stats_(stats) {}

  // Sends the reasons that this incarnation of a worker has not got yet.
  void tell(WorkerId worker, Incarnation incarnation);

 private:
  struct Told {
    Incarnation incarnation = 0;
    std::size_t findings = 0;
  };

  void collect();
  void add(protocol::Finding::Effect effect, const core::Difference& reason);

  core::Outbox& out_;
  const core::RunStats& stats_;
  std::vector<protocol::Finding> findings_;  // It only grows, as the run's reasons do.
  std::map<WorkerId, Told> told_;
};

}  // namespace paceline::parameter_server
