#pragma once

#include "paceline/core/failures.h"
#include "paceline/parameter_server/coordinator/metrics.h"

namespace paceline::parameter_server {

// The processes that the run has lost (RunStats::failures).
//
// Invariant: a broken link and the death behind it are one failure.
class FailureLog {
 public:
  FailureLog(core::Outbox& out, const Roster& roster, Metrics& metrics)
      : out_(out), roster_(roster), metrics_(metrics) {}

  void note(core::Failure failure);
  // A process that is out of the run already has ended. This completes its last failure.
  void explain(core::Failure failure);

  // The exit code of a run that its failures end. Bad data and a refusal by the machine come
  // through, because the user must fix them.
  ExitCode exit_code() const;
  const core::Failure* last_of_a_worker() const;  // null: no worker has failed

 private:
  core::Outbox& out_;
  const Roster& roster_;
  Metrics& metrics_;
};

}  // namespace paceline::parameter_server
