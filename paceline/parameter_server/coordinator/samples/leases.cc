#include "paceline/parameter_server/coordinator/samples/leases.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

Leases::Leases(const Strategy& strategy, const Roster& roster, Assignment& assignment,
               std::map<WorkerId, WorkerLease> workers)
    : strategy_(strategy), roster_(roster), assignment_(assignment), workers_(roster.slots()) {
  for (auto& [worker, lease] : workers) workers_[worker.value] = std::move(lease);
}

protocol::Lease Leases::message_for(WorkerId id) const {
  const WorkerLease& worker = workers_[id.value];
  const std::uint32_t partitions = assignment_.batches();
  return {.incarnation = worker.incarnation,
          .step = worker.step,
          .batch = assignment_.step_size() / partitions,
          .partitions = partitions,
          .samples = worker.samples.stream(),
          .more = assignment_.has_more_for(id),
          .coding = is_recoded_ && !worker.knows_code ? std::optional(strategy_.group()->coding())
                                                      : std::nullopt,
          .lookahead = worker.lookahead};
}

void Leases::recode() {
  is_recoded_ = true;
  for (WorkerLease& worker : workers_) worker.knows_code = false;
}

// One sample is enough for a step.
bool Leases::supply(WorkerId id) {
  LeasedSamples& samples = (*this)[id].samples;
  // The parts of a divided batch count as one each. Otherwise, reading ahead counts samples.
  const std::uint64_t pass = roster_.split().is_split() ? 1 : assignment_.step_size();
  const std::uint64_t ahead = roster_.reads_ahead(id) + pass * (*this)[id].passes_ahead;
  while (!assignment_.is_supplied(samples, ahead)) {
    const std::optional<Batch> batch = assignment_.lease(id);
    if (!batch) break;
    samples.append(*batch, assignment_.step_size());
  }
  return samples.size() > 0;
}

bool Leases::has_step_for(WorkerId id) const {
  return !assignment_.must_wait(id) &&
         ((*this)[id].samples.size() > 0 || assignment_.has_more_for(id));
}

bool Leases::has_begun_steps() const {
  return std::ranges::any_of(workers_, [](const WorkerLease& each) { return !!each.begun; });
}

void Leases::take_pushed(PendingPush& push, const protocol::Held& held) {
  WorkerLease& worker = (*this)[push.id.worker];
  ++worker.next_step;
  worker.knows_code = true;
  worker.begun.reset();
  if (held.begins_next && worker.lookahead) worker.begun = push.released;
  push.norm = held.norm;
  push.reduction = held.reduction;
  push.trained = worker.samples.take(held.samples);
  // Under a code nothing of a superstep may stay for the next one, whatever the push says.
  push.failed = worker.samples.take(strategy_.code() ? worker.samples.size() : held.failed);
  const std::vector<Batch>& first = push.trained.empty() ? push.failed : push.trained;
  if (!first.empty()) push.first = first.front();
}

void Leases::take_back_outdated(WorkerId id) {
  while (const std::uint64_t count = assignment_.outdated_samples(id))
    assignment_.give_back((*this)[id].samples.take(count));
}

bool Leases::take_back(WorkerId id) {
  LeasedSamples& samples = (*this)[id].samples;
  const std::vector<Batch> batches = samples.take(samples.size());
  assignment_.give_back(batches);
  (*this)[id].begun.reset();
  return !batches.empty();
}

}  // namespace paceline::parameter_server
