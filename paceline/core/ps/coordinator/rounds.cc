#include "paceline/core/ps/coordinator/rounds.h"

#include <algorithm>
#include <utility>

#include "paceline/core/ps/coordinator/tuner.h"
#include "paceline/core/ps/coordinator/update_rule.h"

namespace paceline::core::ps {
namespace {

// In an open round a worker has samples for so long, and for so many steps at most.
constexpr Duration kSupply = std::chrono::milliseconds(500);
constexpr std::int64_t kMaxSuppliedSteps = 1000;

}  // namespace

Rounds::Rounds(Parts parts, std::map<WorkerId, WorkerRounds> workers)
    : options_(parts.options),
      out_(parts.out),
      strategy_(parts.strategy),
      roster_(parts.roster),
      slots_(parts.slots),
      ledger_(parts.ledger),
      assignment_(parts.assignment),
      stats_(parts.stats),
      workers_(parts.roster.slots()) {
  for (auto& [worker, rounds] : workers) workers_[worker.value] = std::move(rounds);
}

bool Rounds::is_in_round(WorkerId id) const {
  return slots_[id] == SlotState::Computing || (*this)[id].next;
}

bool Rounds::has_more_for(WorkerId id) const {
  return ledger_.has_free_for(id, roster_.ready_count() > 1) && assignment_.has_samples_for(id);
}

Duration Rounds::background_time(WorkerId id) const {
  const auto& next = (*this)[id].next;
  if (!next) return {};
  if (next->length == 0) return Duration::max();
  return static_cast<std::int64_t>(next->merge_after) * stats_.workers[id.value].compute;
}

std::uint64_t Rounds::max_local_steps() const {
  return core::ps::max_local_steps({.budget = options_.samples,
                                    .epoch = roster_.dataset_size(),
                                    .superstep = assignment_.superstep_size(),
                                    .applied = ledger_.applied_count(),
                                    .merges = stats_.version});
}

// Leases until the worker has `count` samples that are not pushed, and those that it reads ahead.
void Rounds::lease(WorkerId id, std::uint64_t count) {
  LeasedSamples& samples = (*this)[id].samples;
  while (samples.size() < count + roster_.reads_ahead(id)) {
    const std::optional<Batch> batch = assignment_.lease(id);
    if (!batch) return;
    samples.append(*batch, assignment_.step_size(id));
  }
}

// The length of a round that begins after so many steps of the worker's samples.
std::uint64_t Rounds::round_length(WorkerId id, std::uint64_t after) const {
  const std::uint64_t steps = (*this)[id].samples.steps(assignment_.step_size(id));
  return std::min(strategy_.local_steps(), steps - std::min(steps, after));
}

// One sample is enough for the last step.
bool Rounds::supply(WorkerId id) {
  const std::uint64_t steps = strategy_.has_open_rounds() ? 1 : strategy_.local_steps();
  if (assignment_.has_samples_for(id)) lease(id, (steps - 1) * assignment_.step_size(id) + 1);
  return (*this)[id].samples.size() > 0;
}

void Rounds::begin(WorkerId id) {
  WorkerRounds& worker = (*this)[id];
  worker.incarnation = roster_.incarnation(id);
  if (worker.next) {
    worker.current = *std::exchange(worker.next, std::nullopt);
  } else {
    const std::uint32_t partitions = strategy_.code() ? strategy_.code()->partitions() : 1;
    worker.current = {.step = worker.next_step,
                      .batch = assignment_.step_size(id) / partitions,
                      .length = strategy_.has_open_rounds() ? 0 : round_length(id, 0),
                      .lr = static_cast<float>(scheduled_lr(options_, ledger_)),
                      .partitions = partitions};
    worker.flushed_before = std::min(worker.flushed_before, worker.next_step);
  }
  top_up(id);
}

void Rounds::offer_next(WorkerId id) {
  WorkerRounds& worker = (*this)[id];
  // Steps on top of a cancelled push could not be told apart from that push.
  if (!options_.background || !strategy_.has_local_steps() || strategy_.policy().cancels()) return;
  if (worker.next) return;
  protocol::Round next{.step = worker.current.step + 1,
                       .batch = worker.current.batch,
                       .length = 0,
                       .merge_after = 1};
  if (!strategy_.has_open_rounds()) {
    lease(id, 2 * strategy_.local_steps() * assignment_.step_size(id));
    next.length = round_length(id, worker.current.length);
    if (next.length == 0) return;
    // After half a round the merged model has arrived, unless the network is slower than the steps.
    next.merge_after = std::max<std::uint64_t>(1, next.length / 2);
    // The rate does not depend on what is applied meanwhile, so a run repeats its bits.
    next.lr = static_cast<float>(
        scheduled_lr(options_, ledger_, strategy_.local_steps() * assignment_.superstep_size()));
  }
  worker.next = next;
  send_lease(id);
}

// "auto" promises a number of merges. When all workers together have the samples of a longer round
// than that allows, they wait for the merged model. A run without a budget has no such promise.
bool Rounds::is_far_ahead() const {
  if (!strategy_.is_auto() || options_.samples == 0) return false;
  std::uint64_t steps = 0;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    steps += workers_[w].samples.size() / assignment_.step_size({w});
  }
  return steps >= std::max<std::uint64_t>(max_local_steps(), 1) * roster_.ready_count();
}

// A worker has samples for two steps at least. Near the end it gets fewer, so that nobody waits for
// a slow worker. When the run has no more samples, the worker pushes what it has.
bool Rounds::top_up(WorkerId id) {
  WorkerRounds& worker = (*this)[id];
  if (!strategy_.has_open_rounds() || !is_in_round(id)) return false;
  const LeasedSamples& samples = worker.samples;
  const std::uint64_t size = assignment_.step_size(id);
  const std::uint64_t before = samples.size();
  const auto is_news = [&] {
    return samples.size() != before || worker.knows_of_more != has_more_for(id);
  };
  if (worker.is_flushed(worker.next.value_or(worker.current)) || (worker.next && is_far_ahead())) {
    // A worker that reads ahead cannot finish the step that it has begun without these samples.
    if (roster_.reads_ahead(id) == 0) return false;
    lease(id, samples.used() + size);
    return is_news();
  }
  const Duration step = stats_.workers[id.value].compute;
  const std::int64_t steps = step > Duration{} ? std::min(kSupply / step, kMaxSuppliedSteps) : 0;
  const std::uint64_t share = ledger_.free_count() / (2 * roster_.ready_count() * size);
  const std::uint64_t wanted =
      std::clamp<std::uint64_t>(share, 1, 2 + static_cast<std::uint64_t>(steps)) * size;
  const std::uint64_t unread = before - std::min(before, samples.used() + roster_.reads_ahead(id));
  if (2 * unread <= wanted) lease(id, samples.used() + wanted);
  if (samples.size() == samples.used() && !worker.next) flush(id);
  return is_news();
}

// A worker that reads ahead waits for samples as long as it hears that some are free.
void Rounds::resume(WorkerId id) {
  const WorkerRounds& worker = (*this)[id];
  const std::uint64_t size = assignment_.step_size(id);
  if (roster_.reads_ahead(id) > 0) {
    lease(id, std::max(worker.samples.used() + size, worker.current.length * size));
  }
  top_up(id);
}

void Rounds::flush(WorkerId id) {
  WorkerRounds& worker = (*this)[id];
  worker.flushed_before = std::max(worker.flushed_before, worker.current.step + 1);
  repeat_flush(id);
}

void Rounds::flush_all(WorkerId id) {
  WorkerRounds& worker = (*this)[id];
  if (!is_in_round(id)) return;
  worker.flushed_before = worker.next.value_or(worker.current).step + 1;
  repeat_flush(id);
}

// A Flush also ends all earlier rounds.
void Rounds::repeat_flush(WorkerId id) {
  const WorkerRounds& worker = (*this)[id];
  if (worker.flushed_before <= worker.next_step) return;
  out_.send(worker_node(id), protocol::Flush{worker.incarnation, worker.flushed_before - 1});
}

void Rounds::take_pushed(PendingPush& push, const protocol::Held& held) {
  WorkerRounds& worker = (*this)[push.id.worker];
  ++worker.next_step;
  push.batch = worker.current.batch;
  push.norm = held.norm;
  push.trained = worker.samples.take(held.samples);
  // Under a code nothing of a superstep may stay for the next one, whatever the push says.
  push.failed = worker.samples.take(strategy_.code() ? worker.samples.size() : held.failed);
  const std::vector<Batch>& first = push.trained.empty() ? push.failed : push.trained;
  if (!first.empty()) push.first = first.front();
}

bool Rounds::take_back(WorkerId id) {
  WorkerRounds& worker = (*this)[id];
  worker.next.reset();
  const std::vector<Batch> batches = worker.samples.take(worker.samples.size());
  assignment_.give_back(batches);
  return !batches.empty();
}

void Rounds::send_lease(WorkerId id) {
  const WorkerRounds& worker = (*this)[id];
  send_lease(id, worker.next.value_or(worker.current));
}

void Rounds::repeat(WorkerId id, Step from) {
  const WorkerRounds& worker = (*this)[id];
  const bool lacks_current = slots_[id] == SlotState::Computing && from <= worker.current.step;
  if (lacks_current) send_lease(id, worker.current);
  if (worker.next && from <= worker.next->step) send_lease(id, *worker.next);
  if (from < worker.flushed_before) repeat_flush(id);
}

// The rate of an open round follows the schedule with each lease.
void Rounds::send_lease(WorkerId id, protocol::Round round) {
  WorkerRounds& worker = (*this)[id];
  if (round.length == 0) round.lr = static_cast<float>(scheduled_lr(options_, ledger_));
  worker.knows_of_more = has_more_for(id);
  out_.send(worker_node(id), protocol::Lease{worker.incarnation, round, worker.samples.unused(),
                                             worker.knows_of_more});
}

}  // namespace paceline::core::ps
