#pragma once

#include <optional>

#include "paceline/parameter_server/coordinator/compression_choice.h"
#include "paceline/parameter_server/coordinator/groups/regrouping.h"
#include "paceline/parameter_server/coordinator/link_estimates.h"
#include "paceline/parameter_server/coordinator/lookahead_choice.h"
#include "paceline/parameter_server/coordinator/updates.h"

namespace paceline::parameter_server {

// Decides what a released worker gets for its step: its samples, its lookahead and its compression.
// These choices depend on the earlier steps, so it also measures each step.
class StepTerms {
 public:
  // All references outlive the object.
  struct Parts {
    const Ledger& ledger;
    const Assignment& assignment;
    Leases& leases;
    PushTracker& pushes;
    StepCosts& costs;
    PushQueue& queue;
    const Updates& updates;
    std::optional<Regrouping>& regrouping;
  };
  StepTerms(SharedParts& run, const Parts& parts) : run_(run), parts_(parts) {}

  void joined(WorkerId id) { links_.joined(id); }
  bool supply(WorkerId id);  // False: the worker has no samples.
  // Begins the step of a worker that has samples. `decide` orders its parameters.
  void begin(WorkerId id, protocol::Decide& decide);
  void pushed(const PendingPush& push);
  // True: the report ends a probe (groups/worker_speeds.h).
  bool reported(WorkerId id, const protocol::Progress& progress);

 private:
  void note_exchange(const PushId& push, std::optional<double> seconds);

  SharedParts& run_;
  Parts parts_;
  CompressionChoice compression_{run_.options, run_.roster.machines(), run_.stats,
                                 run_.strategy.policy().is_asynchronous() && !run_.strategy.code()};
  LookaheadChoice lookahead_{{run_.options, run_.roster, run_.strategy, parts_.assignment,
                              parts_.costs, parts_.queue, parts_.updates.rule(), run_.stats}};
  LinkEstimates links_{run_.roster.machines(), run_.stats};
};

}  // namespace paceline::parameter_server
