#pragma once

#include <map>

#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

namespace paceline::parameter_server {

// On partitioned data, the other scripts follow the main one (ADR 33). A successor needs the
// variables of its loop (ADR 43). This class passes its messages on. The main script repeats them,
// so a new coordinator needs none of the earlier ones.
//
// Invariant: the main script gets its final result back only if all other workers in the run have
// the final weights.
class MainScriptRelay {
 public:
  MainScriptRelay(core::Outbox& out, const Roster& roster) : out_(out), roster_(roster) {}

  void take(WorkerId worker, const protocol::LearningRates& rates);
  void take(WorkerId worker, const protocol::TrainingResult& result);
  void take(WorkerId worker, const protocol::Decisions& decisions, const Payload& variables);
  // Gives a new script the last variables. It may be the main one, after a restart.
  void greet(WorkerId worker);

 private:
  void send_to_others(WorkerId main, const protocol::Message& message, const Payload& payload = {});

  core::Outbox& out_;
  const Roster& roster_;
  std::map<WorkerId, std::uint64_t> steps_;  // The step whose weights each other script has.
  Payload variables_;
};

}  // namespace paceline::parameter_server
