#include <algorithm>
#include <utility>

#include "paceline/core/coordinator/coordinator.h"

// Local steps: a worker makes several of them between its release and its push. Under most policies
// it gets a fixed number. A policy that calls workers in does not know the number in advance: then
// the worker always has samples for the next half second. It uses its samples in the order in which
// it got them, and each push says how many it has used.
namespace paceline::core {
namespace {

constexpr Duration kAhead = std::chrono::milliseconds(500);
constexpr std::int64_t kMaxAhead = 1000;  // local steps

}  // namespace

std::uint64_t Coordinator::sample_count(WorkerId id) const {
  std::uint64_t count = 0;
  for (const Batch& batch : workers_[id.value].samples) count += batch.count;
  return count;
}

// Steps that it can make with its samples, after so many; at most as many as a round has.
std::uint64_t Coordinator::steps_in(WorkerId id, std::uint64_t after) const {
  const std::uint64_t size = batch_size_of(id);
  std::uint64_t steps = 0;
  for (const Batch& batch : workers_[id.value].samples) steps += (batch.count + size - 1) / size;
  return std::min(local_steps_, steps - std::min(steps, after));
}

// So that it has `count`, with those that it has used and not pushed, and what it reads ahead.
// Fewer if the run has no more.
void Coordinator::lease_samples(WorkerId id, std::uint64_t count) {
  std::deque<Batch>& samples = workers_[id.value].samples;
  count += workers_[id.value].reads_ahead;
  const std::uint64_t size = batch_size_of(id);
  for (std::uint64_t has = sample_count(id); has < count;) {
    const auto batch = lease(id);
    if (!batch) return;
    has += batch->count;
    const bool goes_on = !samples.empty() && !batch->failed && !samples.back().failed &&
                         samples.back().begin + samples.back().count == batch->begin &&
                         samples.back().count % size == 0 &&
                         samples.back().superstep == batch->superstep;
    if (goes_on) {
      samples.back().count += batch->count;
    } else {
      samples.push_back(*batch);
    }
  }
}

// After a time in which it could get none. A script that reads ahead waits for more as long as it
// hears that some are free.
void Coordinator::lease_for_reading(WorkerId id) {
  const WorkerState& worker = workers_[id.value];
  const std::uint64_t size = batch_size_of(id);
  if (worker.reads_ahead == 0) return;
  lease_samples(id, std::max(worker.used + size, worker.lease.local_steps * size));
}

// It is released, and has samples.
void Coordinator::begin_local_steps(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  worker.lease.batch = batch_size_of(id);
  worker.lease.local_steps = policy_->calls() ? 0 : steps_in(id, 0);
  worker.lease.lr = static_cast<float>(lr_now());
  if (const auto next = std::exchange(worker.next, std::nullopt)) worker.lease = *next;
  keep_busy(id);
}

// So that the worker goes on while its push and the merged parameters are on their way.
void Coordinator::lease_ahead(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  // What a worker has begun on top of a cancelled push could not be told apart from it.
  if (!options_.background || worker.next || policy_->cancels() || last_merge_until_) return;
  protocol::Lease next{.incarnation = worker.lease.incarnation,
                       .step = worker.lease.step + 1,
                       .batch = worker.lease.batch,
                       .local_steps = 0,
                       .merge_after = 1};
  if (!policy_->calls()) {
    lease_samples(id, 2 * local_steps_ * batch_size_of(id));
    next.local_steps = steps_in(id, worker.lease.local_steps);
    if (next.local_steps == 0) return;
    // Half a round: then the parameters are there, unless the network is slower than the steps.
    next.merge_after = std::max<std::uint64_t>(1, next.local_steps / 2);
    // As of the round's begin. It stays, whatever is applied meanwhile: a run repeats its bits.
    next.lr = static_cast<float>(lr_after(local_steps_ * whole_superstep()));
  }
  worker.next = next;
  send_samples(id);
}

void Coordinator::send_samples(WorkerId id) {
  const WorkerState& worker = workers_[id.value];
  send_samples(id, worker.next.value_or(worker.lease));
}

// With what it is to know of that step, which it is in or may begin.
void Coordinator::send_samples(WorkerId id, protocol::Lease lease) {
  WorkerState& worker = workers_[id.value];
  lease.more = worker.knows_of_more = ledger_.has_free_for(id, roster_.ready_count() > 1);
  lease.begin = lease.count = 0;
  if (policy_->calls()) lease.lr = static_cast<float>(lr_now());
  lease.used = worker.pushed + worker.used;
  std::uint64_t used = worker.used;
  for (const Batch& batch : worker.samples) {
    const std::uint64_t skip = std::min(used, batch.count);
    used -= skip;
    if (skip == batch.count) continue;
    const protocol::Range range{batch.begin + skip, batch.count - skip};
    if (lease.count == 0) {
      lease.begin = range.begin;
      lease.count = range.count;
    } else {
      lease.further.push_back(range);
    }
  }
  send(worker_node(id), std::move(lease));
}

// The worker's next samples, which it has used.
std::vector<Batch> Coordinator::take_used(WorkerState& worker, std::uint64_t count) {
  std::vector<Batch> used;
  while (count > 0 && !worker.samples.empty()) {
    Batch& first = worker.samples.front();
    Batch part = first;
    part.count = std::min(count, first.count);
    count -= part.count;
    worker.pushed += part.count;
    worker.used -= std::min(worker.used, part.count);
    first.begin += part.count;
    first.count -= part.count;
    if (first.count == 0) worker.samples.pop_front();
    used.push_back(part);
  }
  return used;
}

// What a push stands for is not among the worker's samples any more, nor what failed. `batch` says
// only where the push begins.
void Coordinator::take_pushed(WorkerId id, Pending& pending, std::uint64_t failed) {
  WorkerState& worker = workers_[id.value];
  const std::uint64_t size = batch_size_of(id);
  pending.further = take_used(worker, pending.samples);
  pending.failed = take_used(worker, failed);
  const std::vector<Batch>& first = pending.further.empty() ? pending.failed : pending.further;
  if (!first.empty()) pending.batch = first.front();
  pending.batch.count = 0;
  pending.samples = 0;
  for (const Batch& batch : pending.further) {
    pending.samples += batch.count;
    stats_.workers[id.value].steps += (batch.count + size - 1) / size;
  }
}

// The worker is gone, or what it does is not wanted. True: it had some.
bool Coordinator::take_back_samples(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  for (const Batch& batch : worker.samples) {
    worker.pushed += batch.count;
    ledger_.give_back(batch);
  }
  worker.used = 0;
  worker.next.reset();
  return !std::exchange(worker.samples, {}).empty();
}

// used: samples of this life. False: that is no news.
bool Coordinator::note_local_steps(WorkerId id, Step step, std::uint64_t steps, std::uint64_t used,
                                   Duration took) {
  WorkerState& worker = workers_[id.value];
  const std::pair made(step, steps);
  if (made <= worker.made) return false;
  worker.made = made;
  const std::uint64_t now = std::min(used - std::min(used, worker.pushed), sample_count(id));
  worker.used = std::max(worker.used, now);
  const bool is_released = worker.place == Place::Released && step == worker.lease.step;
  if (is_released && policy_->calls()) feed(sync::Stepped{id, steps, took});
  const bool was_called = is_released && worker.next;
  if (!keep_busy(id)) return true;
  // Repeat the call. A worker that missed it never runs out of samples, so it never asks.
  if (was_called) send_samples(id, worker.lease);
  send_samples(id);
  return true;
}

// "auto" promises a number of merges. So when all workers together have the samples of a longer
// round than that allows, they wait for the merged model. Scripts have no such promise: nobody
// knows how long they run, and one that waits for samples could not push.
bool Coordinator::is_far_ahead() const {
  if (options_.local_steps != 0 || options_.samples == 0) return false;
  std::uint64_t steps = 0;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    steps += sample_count(WorkerId{w}) / batch_size_of(WorkerId{w});
  }
  return steps >= std::max<std::uint64_t>(most_local_steps(), 1) * roster_.ready_count();
}

// Until it is called a worker has samples for half a second, and for two local steps at least.
// Towards the end they get fewer, so that nobody waits for a slow one. If the run has no more, it
// pushes what it has. True: the worker must hear of it.
bool Coordinator::keep_busy(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  const bool is_in = worker.place == Place::Released || worker.next;
  const protocol::Lease& lease = worker.next ? *worker.next : worker.lease;
  if (state_ == State::Starting || is_minority_) return false;
  if (!is_in || !policy_->calls() || lease.local_steps != 0) return false;
  if (worker.next && is_far_ahead()) return false;
  const Duration step = stats_.workers[id.value].compute;
  const std::int64_t steps = step > Duration{} ? std::min(kAhead / step, kMaxAhead) : 0;
  const std::uint64_t size = batch_size_of(id);
  const std::uint64_t share = ledger_.free_count() / (2 * roster_.ready_count() * size);
  const std::uint64_t wanted =
      std::clamp<std::uint64_t>(share, 1, 2 + static_cast<std::uint64_t>(steps)) * size;
  const std::uint64_t before = sample_count(id);
  const std::uint64_t unread = before - std::min(before, worker.used + worker.reads_ahead);
  if (2 * unread <= wanted) lease_samples(id, worker.used + wanted);
  const std::uint64_t now = sample_count(id);
  const bool is_news =
      now != before || worker.knows_of_more != ledger_.has_free_for(id, roster_.ready_count() > 1);
  if (now > worker.used || worker.next) return is_news;
  worker.lease.local_steps = 1;
  return true;
}

// It ends the local step that it is in, and pushes.
void Coordinator::call(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  if (worker.place != Place::Released || worker.lease.local_steps == 1) return;
  worker.lease.local_steps = 1;
  send_samples(id);
  lease_ahead(id);
}

void Coordinator::wake_policy() {
  const std::optional<Time> at = policy_->wakes_at();
  if (!at || woken_at_ == at || state_ != State::Training) return;
  woken_at_ = at;
  out_.emplace_back(SetTimer{TimerId::Policy, *at});
}

}  // namespace paceline::core
