#include "paceline/parameter_server/coordinator/publisher.h"

#include <utility>

namespace paceline::parameter_server {

void Publisher::add_due_requests(protocol::Decide& decide) {
  if (run_.evaluations.is_due(ledger_.applied_count()) && run_.roster.evaluator().in &&
      !run_.evaluations.is_full()) {
    ask_evaluation(decide, false);
  }
  if (!updates_.guard().is_returning() && run_.checkpointer.is_due(ledger_.applied_units()) &&
      !run_.checkpointer.defer()) {
    run_.checkpointer.begin(decide, updates_.version(), updates_.progress());
  }
}

void Publisher::publish(protocol::Decide decide) {
  if (decide.updates.empty() && decide.drop.empty() && decide.recipients.empty() && !decide.recode)
    return;
  decide.progress = updates_.progress();
  queue_.ordered(decide.updates.size());
  const protocol::Decide& numbered = run_.log.publish(std::move(decide));
  for (const protocol::Recipient& each : numbered.recipients) {
    if (each.node.role != Role::Worker || !run_.roster.caches_model({each.node.index})) continue;
    reasons_.tell({each.node.index}, each.incarnation);
    run_.out.send(each.node, protocol::CommitMarker{updates_.version(), numbered.progress});
  }
}

void Publisher::request_checkpoint() {
  if (!run_.checkpointer.defer()) checkpoint();
}

void Publisher::checkpoint() {
  protocol::Decide decide;
  run_.checkpointer.begin(decide, updates_.version(), updates_.progress());
  publish(std::move(decide));
}

void Publisher::ask_evaluation(protocol::Decide& decide, bool is_last) {
  const protocol::Evaluate question = run_.evaluations.ask({.at = run_.metrics.since_start(),
                                                            .version = updates_.version(),
                                                            .samples = ledger_.applied_count()},
                                                           is_last);
  decide.recipients.push_back({kEvaluator, 0, question.number});
  run_.out.send(kEvaluator, question);
}

void Publisher::evaluate_last() {
  protocol::Decide decide;
  ask_evaluation(decide, true);
  publish(std::move(decide));
}

}  // namespace paceline::parameter_server
