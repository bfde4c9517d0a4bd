#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/coordinator/ledger.h"
#include "paceline/core/worker/worker.h"

// The life of a gradient: samples and parameters come, the step is computed, and pushed until every
// server holds it. How a worker joins and leaves is in worker.cc.
namespace paceline::core {
namespace {

// At most `size` samples, after `used` ones of the lease. None: it has no more.
protocol::Range batch_at(const protocol::Lease& lease, std::uint64_t used, std::uint64_t size) {
  if (used < lease.used) return {};  // an old lease came late; the newest is sent again
  std::uint64_t skip = used - lease.used;
  const auto cut = [&](const protocol::Range& range) {
    return protocol::Range{range.begin + skip, std::min(size, range.count - skip)};
  };
  if (skip < lease.count) return cut({lease.begin, lease.count});
  skip -= lease.count;
  for (const protocol::Range& range : lease.further) {
    if (skip < range.count) return cut(range);
    skip -= range.count;
  }
  return {};
}

}  // namespace

void Worker::take(NodeId from, const protocol::Lease& lease) {
  if (from != kCoordinator || lease.incarnation != incarnation_) return;
  std::erase_if(leases_, [&](const protocol::Lease& old) {
    const bool is_in_use = local_.is_open && old.step + 1 == next_step_;
    const bool is_over = old.step < lease.step && lease.step <= next_step_;
    return old.step == lease.step || (is_over && !is_in_use);
  });
  leases_.insert(std::ranges::upper_bound(leases_, lease.step, {}, &protocol::Lease::step), lease);
  if (lease.used >= samples_.used) note_samples(lease);
  progressed();
  go_on();
}

// Leases may overtake each other, so the longest knowledge of the stream stays.
void Worker::note_samples(const protocol::Lease& lease) {
  samples_ = lease;
  if (!maker_ || !uses_stream()) return;
  const std::uint64_t known = before_stream_ + count_of(stream_);
  if (lease.used > known) {  // the run has taken samples back of which this worker never heard
    begun_.clear();
    stream_.clear();
    before_stream_ = lease.used;
  }
  for (const protocol::Range& range :
       slice(ranges_of(lease), known - std::min(known, lease.used))) {
    stream_.push_back(range);
  }
}

// used: samples of this life before that step. The push of the one before may be undecided.
void Worker::note_begun(protocol::Lease lease, std::uint64_t used) {
  lease.used = used;
  if (begun_.size() == 2) begun_.erase(begun_.begin());
  begun_.push_back(std::move(lease));
  if (stream_.empty()) return;
  stream_ = slice(stream_, begun_.front().used - before_stream_);
  before_stream_ = begun_.front().used;
}

// A server sends the next parameters only when every server has dealt with the last push of this
// worker. So the worker can let go of that push.
void Worker::take(NodeId from, const protocol::Parameters& parameters, const Payload& payload) {
  Server* server = server_of(from);
  if (server == nullptr || parameters.incarnation != incarnation_) return;
  if (parameters.step != awaited_step() || server->parameters) return;
  if (size_of(payload) != server->bytes) return;
  server->parameters = payload;
  server->head = parameters;
  for (Server& each : servers_) each.pushed.reset();
  pulled_bytes_ += size_of(payload);
  progressed();
  go_on();
  leave_if_drained();
}

// The other thread does one thing at a time: first it answers servers that want more of the last
// push, then it computes the next step.
void Worker::go_on() {
  if (computing_) return;
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    std::optional<protocol::Extend>& question = servers_[s].question;
    if (!question || question->push != pushed_.push) continue;
    computing_ = is_wanted_ = true;
    out_.emplace_back(ComputeMore{s, *std::exchange(question, std::nullopt), maker_});
    return;
  }
  if (keeps_) {
    computing_ = is_wanted_ = true;
    out_.emplace_back(ReadOptimizer{*std::exchange(keeps_, std::nullopt), maker_});
    return;
  }
  if (done_ || (leaving_ && !local_.is_open)) return;
  if (auto compute = local_.is_open ? next_local_step() : next_compute()) {
    computing_ = is_wanted_ = true;
    is_last_ = compute->is_last;
    began_ = now_;
    waited_ += now_ - std::exchange(idle_since_, std::nullopt).value_or(now_);
    floor_ = now_ + options_.step_floor * compute->gradients;
    out_.emplace_back(std::move(*compute));
  }
}

// The first batch of the next step. Nothing: a shard or the lease is missing.
std::optional<Compute> Worker::next_compute() {
  for (auto it = leases_.rbegin(); it != leases_.rend(); ++it) {  // the newest first
    const protocol::Lease& lease = *it;
    if (lease.step > next_step_) continue;
    const bool is_local = uses_stream();
    // A worker that knows its number of steps takes the parameters in at the same one in each run.
    const bool goes_on = is_local && lease.merge_after > 0 && has_model_;
    const bool is_merged = has_parameters() && !(goes_on && lease.local_steps > 0);
    if (!is_merged && !goes_on) break;
    const std::uint64_t size = maker_->samples_a_step(lease);
    if (is_local && lease.step != next_step_) break;
    const protocol::Range samples =
        is_local ? next_local_batch(size) : batch_at(lease, (next_step_ - lease.step) * size, size);
    if (samples.count == 0) break;
    note_begun(lease, is_local ? used_ - samples.count : 0);
    Compute compute{.step = next_step_++,
                    .begin = samples.begin,
                    .count = samples.count,
                    .batch = lease.batch,
                    .is_last = !is_local || lease.local_steps == 1,
                    .lr = lease.lr,
                    .maker = maker_};
    compute.gradients = maker_->gradients(compute.count, compute.batch);
    local_ = {.is_open = is_local, .is_merged = is_merged, .made = 1};
    if (is_merged) take_parameters(compute);
    compute.is_last = compute.is_last && is_merged;
    compute.keeps = false;
    has_model_ = true;
    return compute;
  }
  return std::nullopt;
}

void Worker::take_parameters(Compute& compute) {
  for (Server& server : servers_) {
    compute.parameters.push_back(std::exchange(server.parameters, nullptr));
    compute.heads.push_back(std::move(server.head));
  }
  compute.keeps = true;
  local_.is_merged = true;
}

// At most `size` samples, which count as used from now on.
protocol::Range Worker::next_local_batch(std::uint64_t size) {
  used_ = std::max(used_, samples_.used);
  const protocol::Range batch = batch_at(samples_, used_, size);
  used_ += batch.count;
  unpushed_ += batch.count;
  return batch;
}

// The next batch of a step that goes on, or the push alone if the worker was called meanwhile.
// Nothing: more samples are on their way.
std::optional<Compute> Worker::next_local_step() {
  const auto lease = std::ranges::find(leases_, next_step_ - 1, &protocol::Lease::step);
  if (lease == leases_.end()) return std::nullopt;
  Compute compute{
      .step = lease->step, .batch = lease->batch, .gradients = 0, .lr = lease->lr, .maker = maker_};
  const std::uint64_t most = lease->local_steps > 0 ? lease->local_steps : ~std::uint64_t{0};
  const bool is_over = local_.is_cut_short || local_.made >= most || leaving_;
  if (!local_.is_merged) {
    const bool is_counted = lease->local_steps > 1;
    const bool is_due = is_over || (is_counted && local_.made == lease->merge_after);
    if (has_parameters() && (is_due || !is_counted)) {
      take_parameters(compute);
    } else if (is_due) {
      return std::nullopt;
    }
  }
  if (is_over) return compute;
  const protocol::Range samples = next_local_batch(maker_->samples_a_step(*lease));
  if (samples.count == 0 && compute.parameters.empty()) return std::nullopt;
  if (samples.count == 0) {  // they are taken in meanwhile
    compute.is_last = false;
    return compute;
  }
  compute.begin = samples.begin;
  compute.count = samples.count;
  compute.gradients = maker_->gradients(compute.count, compute.batch);
  compute.is_last = ++local_.made == most && local_.is_merged;
  return compute;
}

void Worker::on(const GradientComputed& computed) {
  computing_ = false;
  if (!std::exchange(is_wanted_, false)) return go_on();
  if (!computed.error.empty()) return fail(ExitCode::Failed, cat("no gradient: ", computed.error));
  if (computed.declined > 0) return take_back_batch(computed.declined);
  done_ = computed;
  // A script has waited for the floor of its last step, too.
  if (computed.waited > Duration{}) {
    done_->waited -= std::min(std::exchange(held_, {}), done_->waited);
  }
  held_ += std::max(floor_ - now_, Duration{});
  if (now_ < floor_) {
    out_.emplace_back(SetTimer{TimerId::StepFloor, floor_});
  } else {
    finish_batch();
  }
}

// The script has ended, and will never train the batch that has begun. That is no failure.
void Worker::take_back_batch(std::uint64_t samples) {
  used_ -= samples;
  unpushed_ -= samples;
  --local_.made;
  local_.is_cut_short = true;
  if (unpushed_ == 0) local_ = {};
  go_on();
  leave_if_drained();
}

void Worker::finish_batch() {
  GradientComputed computed = *std::exchange(done_, std::nullopt);
  progressed();
  if (!computed.problem.empty()) local_.is_cut_short = true;
  const LocalSteps local = local_;
  computed_ = used_;
  const Duration took =
      computed.took > Duration{} ? std::max(computed.took, floor_ - began_) : now_ - began_;
  if (is_last_) push(computed);
  if (!computed.problem.empty()) {
    out_.emplace_back(
        Log{Level::Warning, cat("step ", computed.step, " has no gradient: ", computed.problem)});
  }
  if (computed.loss || !computed.problem.empty()) {
    const Duration waited = std::max(std::exchange(waited_, {}), computed.waited);
    send(kCoordinator,
         protocol::Progress{.incarnation = incarnation_,
                            .step = computed.step,
                            .loss = computed.loss.value_or(0),
                            .compute_nanoseconds = static_cast<std::uint64_t>(took.count()),
                            .pushed_bytes = std::exchange(pushed_bytes_, 0),
                            .pulled_bytes = std::exchange(pulled_bytes_, 0),
                            .problem = std::move(computed.problem),
                            .local_steps = local.made,
                            .samples = used_,
                            .waited_nanoseconds = static_cast<std::uint64_t>(waited.count())});
  }
  go_on();
  if (!computing_) idle_since_ = now_;
  if (!leaving_) return;
  for (std::uint32_t s = 0; s < servers_.size(); ++s) ask_again_from(s, false);
  leave_if_drained();
}

void Worker::push(GradientComputed& computed) {
  local_ = {};
  pushed_ = {.push = {options_.id, incarnation_, computed.step},
             .samples = computed.samples,
             .weight = computed.weight,
             .rates = std::move(computed.rates)};
  const std::uint64_t used = std::exchange(unpushed_, 0);
  pushed_.failed = used - std::min(used, computed.samples);
  computed.parts.resize(servers_.size());
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    servers_[s].pushed = std::move(computed.parts[s]);
    push_to(s);
  }
}

void Worker::push_to(std::uint32_t index) {
  const Server& server = servers_[index];
  if (!server.up) return;  // asked for when the link is back
  protocol::Push push = pushed_;
  push.mixing = server.pushed->mixing;
  pushed_bytes_ += size_of(server.pushed->payload);
  send(server_node(index), push, server.pushed->payload);
}

// A server may ask while the step is still being computed, or has not begun. Then the question
// waits.
void Worker::take(NodeId from, const protocol::Extend& question) {
  Server* server = server_of(from);
  const PushId& push = question.push;
  if (server == nullptr || push.worker != options_.id || push.incarnation != incarnation_) return;
  if (push.step != next_step_ && push.step + 1 != next_step_) return;
  server->question = question;
  go_on();
}

void Worker::on(const MoreComputed& computed) {
  computing_ = false;
  if (std::exchange(is_wanted_, false)) {
    if (!computed.error.empty())
      return fail(ExitCode::Failed, cat("no gradient: ", computed.error));
    if (computed.payload) {
      progressed();
      pushed_bytes_ += size_of(computed.payload);
      send(server_node(computed.server), computed.answer, computed.payload);
    }
  }
  go_on();
}

// ---- local steps: the state of the optimizer ----

void Worker::take(NodeId from, const protocol::KeepOptimizer& keep) {
  if (from != kCoordinator || keep.incarnation != incarnation_ || !maker_) return;
  keeps_ = keep.number;
  go_on();
}

void Worker::on(const OptimizerRead& read) {
  computing_ = false;
  if (std::exchange(is_wanted_, false) && is_welcome_) {
    send(kCoordinator, protocol::OptimizerState{incarnation_, read.number}, read.state);
  }
  go_on();
}

// Another worker's: this one has made no step yet.
void Worker::take(NodeId from, const protocol::OptimizerState& state, const Payload& payload) {
  if (from != kCoordinator || state.incarnation != incarnation_ || has_model_ || !payload) return;
  out_.emplace_back(WriteOptimizer{payload, maker_});
}

// That server, if it does not have the last push yet; else null.
Worker::Server* Worker::server_that_lacks(const PushId& push, NodeId node) {
  Server* const server = server_of(node);
  return server != nullptr && server->pushed && pushed_.push == push ? server : nullptr;
}

void Worker::take(NodeId from, const protocol::PushAck& ack) {
  Server* const server = server_that_lacks(ack.push, from);
  if (server == nullptr) return;
  server->pushed.reset();
  progressed();
  leave_if_drained();
}

void Worker::take(NodeId from, const protocol::PushMissing& missing) {
  if (server_that_lacks(missing.push, from) != nullptr) push_to(from.index);
}

void Worker::take(NodeId from, const protocol::PushRefused& refused) {
  if (server_that_lacks(refused.push, from) == nullptr) return;
  if (!is_welcome_) return;  // the run may have gone on without this life
  fail(ExitCode::Bug, cat(to_string(from), " refuses our gradient: ", refused.why));
}

void Worker::take(NodeId from, const protocol::Dropped& dropped) {
  if (from != kCoordinator || dropped.push.incarnation != incarnation_) return;
  if (dropped.push == pushed_.push) {
    for (Server& server : servers_) server.pushed.reset();
  }
  if (!dropped.cancelled) {
    out_.emplace_back(Log{Level::Info, cat("not applied: the push of ", to_string(dropped.push))});
    return;
  }
  out_.emplace_back(Log{Level::Debug, cat("cancelled: step ", dropped.push.step)});
  if (dropped.push.step + 1 >= next_step_) begun_.clear();
  if (dropped.push.step == next_step_) {  // it has not begun
    for (Server& server : servers_) server.parameters = nullptr;
    ++next_step_;
  } else if (dropped.push.step + 1 == next_step_) {
    if (is_wanted_) out_.emplace_back(Cancel{dropped.push.step});
    is_wanted_ = false;
    done_.reset();
    local_ = {};
    unpushed_ = 0;
  }
  progressed();
  ask_for_samples();
}

// It waits for the next step, or for more samples of the step that it is in.
void Worker::ask_for_samples() {
  if (!is_idle() || !is_welcome_) return;
  if (!local_.is_open) return send(kCoordinator, protocol::Ask{incarnation_, next_step_});
  send(kCoordinator, protocol::Ask{incarnation_, next_step_ - 1, local_.made, used_});
}

bool Worker::is_idle() const { return ready_ && !is_wanted_ && !done_; }

}  // namespace paceline::core
