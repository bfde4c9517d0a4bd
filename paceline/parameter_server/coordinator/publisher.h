#pragma once

#include "paceline/parameter_server/coordinator/reasons.h"
#include "paceline/parameter_server/coordinator/updates.h"

namespace paceline::parameter_server {

// Sends the decisions of a training. A checkpoint or an evaluation must see the same version on all
// servers, so the publisher asks for it inside a decision.
class Publisher {
 public:
  // All references outlive the publisher.
  Publisher(SharedParts& run, const Ledger& ledger, const Updates& updates, PushQueue& queue)
      : run_(run), ledger_(ledger), updates_(updates), queue_(queue) {}

  void add_due_requests(protocol::Decide& decide);  // Call it after an update.
  void publish(protocol::Decide decide);            // It ignores an empty decision.

  void checkpoint();          // Takes a checkpoint now.
  void request_checkpoint();  // The same, once the main script has sent its state.
  void evaluate_last();

 private:
  void ask_evaluation(protocol::Decide& decide, bool is_last);

  SharedParts& run_;
  const Ledger& ledger_;
  const Updates& updates_;
  PushQueue& queue_;
  ReasonRelay reasons_{run_.out, run_.stats};
};

}  // namespace paceline::parameter_server
