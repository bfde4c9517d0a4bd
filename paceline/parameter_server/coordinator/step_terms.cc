#include "paceline/parameter_server/coordinator/step_terms.h"

namespace paceline::parameter_server {

// A worker that computes ahead needs the samples of this step and of the next one.
bool StepTerms::supply(WorkerId id) {
  const std::uint64_t passes =
      parts_.updates.guard().holds_workers() ? 0 : lookahead_.passes_per_push(id);
  parts_.leases[id].passes_ahead = passes > 0 ? 2 * passes - 1 : 0;
  parts_.leases[id].lookahead.reset();
  parts_.costs.expect_passes(id, passes);
  return parts_.leases.supply(id);
}

void StepTerms::begin(WorkerId id, protocol::Decide& decide) {
  WorkerLease& worker = parts_.leases[id];
  const auto& batches = worker.samples.batches();
  worker.incarnation = run_.roster.incarnation(id);
  worker.step = worker.next_step;
  const PushId push = worker.push(id);
  parts_.costs.released(push, run_.out.now());
  parts_.queue.released(push);
  if (parts_.regrouping) parts_.regrouping->released(push);
  const UsedWeights newest{parts_.updates.version(), parts_.ledger.applied_count()};
  const UsedWeights used = worker.begun.value_or(newest);
  if (worker.passes_ahead > 0) worker.lookahead = lookahead_.terms(id, batches.front());
  parts_.pushes.expect({.id = push,
                        .version = used.version,
                        .samples_applied = used.samples_applied,
                        .is_held = std::vector<bool>(run_.options.servers),
                        .first = {.planned = batches.front().planned},
                        .released = newest});
  decide.recipients.push_back({worker_node(id), push.incarnation, push.step,
                               compression_.choose(run_.out.now(), push, run_.strategy.code(),
                                                   parts_.ledger.is_at_stop(run_.roster.epochs())),
                               newest.version == 0 ? run_.roster.fingerprint(id) : ""});
}

// Under a code, each gradient of a step covers one partition of the superstep.
void StepTerms::pushed(const PendingPush& push) {
  const double share =
      parts_.assignment.share_of(push.id.worker) * static_cast<double>(count_of(push.trained)) /
      static_cast<double>(parts_.assignment.step_size() * parts_.assignment.batches());
  note_exchange(push.id, parts_.costs.pushed(push.id, share, run_.out.now()));
  links_.pushed(push.id.worker, push.arrival);
}

bool StepTerms::reported(WorkerId id, const protocol::Progress& progress) {
  const PushId push{id, progress.incarnation, progress.step};
  const Duration pass = core::duration_of(progress.compute_nanoseconds);
  std::optional<Duration> held_back;
  if (progress.released_nanoseconds) held_back = core::duration_of(*progress.released_nanoseconds);
  note_exchange(push, parts_.costs.reported(push, pass, progress.gradients, held_back));
  links_.pulled(id, progress.pull);
  parts_.queue.reported(push, pass);
  return parts_.regrouping && parts_.regrouping->speeds().reported(push, pass, run_.out.now());
}

void StepTerms::note_exchange(const PushId& push, std::optional<double> seconds) {
  if (!seconds) return;
  compression_.exchanged(push, *seconds);
  if (parts_.regrouping)
    parts_.regrouping->speeds().exchanged(push.worker, *seconds, run_.out.now());
}

}  // namespace paceline::parameter_server
