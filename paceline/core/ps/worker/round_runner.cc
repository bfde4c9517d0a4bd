#include "paceline/core/ps/worker/round_runner.h"

#include <algorithm>
#include <utility>

#include "paceline/core/ps/sample_stream.h"

namespace paceline::core::ps {

const protocol::Round* RoundRunner::find(Step step) const {
  const auto found = std::ranges::find(rounds_, step, &protocol::Round::step);
  return found == rounds_.end() ? nullptr : &*found;
}

void RoundRunner::take(const protocol::Lease& lease) {
  if (!has_local_steps_ && !lease.round.is_plain_step()) return;
  const Step oldest = next_step_ - (open_ ? 1 : 0);
  std::erase_if(rounds_, [&](const protocol::Round& round) {
    return round.step == lease.round.step || round.step < oldest;
  });
  // The coordinator leases the round after the next one at most.
  if (lease.round.step >= oldest && lease.round.step <= next_step_ + 1) {
    rounds_.push_back(lease.round);
  }
  if (lease.samples.first < confirmed_) return;  // A newer lease has overtaken this one.
  confirmed_ = lease.samples.first;
  has_more_ = lease.more;
  append(stream_, lease.samples);
  if (confirmed_ <= used_) return;
  // The run has taken back samples that this worker had not used.
  used_ = computed_ = confirmed_;
  begun_.clear();
}

protocol::Range RoundRunner::use_batch(const protocol::Round& round) {
  const protocol::Range batch = batch_at(stream_, used_, round.batch * round.partitions);
  used_ += batch.count;
  unpushed_ += batch.count;
  return batch;
}

std::optional<RoundRunner::Task> RoundRunner::next(bool has_parameters, bool is_leaving) {
  if (open_) return continue_round(has_parameters, is_leaving);
  return is_leaving ? std::nullopt : begin_round(has_parameters);
}

std::optional<RoundRunner::Task> RoundRunner::begin_round(bool has_parameters) {
  const protocol::Round* const round = find(next_step_);
  if (round == nullptr) return std::nullopt;
  // A round of fixed length takes its parameters in at the same step in every run, however early
  // they have arrived. So the run repeats its bits.
  const bool may_go_on = round->merge_after > 0 && has_computed_;
  const bool is_merged = has_parameters && !(may_go_on && round->length > 0);
  if (!is_merged && !may_go_on) return std::nullopt;
  const protocol::Range batch = use_batch(*round);
  if (batch.count == 0) return std::nullopt;

  if (begun_.size() == 2) begun_.erase(begun_.begin());
  begun_.push_back({*round, used_ - batch.count});
  drop_before(stream_, begun_.front().first);
  open_ = {.steps = 1, .is_merged = is_merged};
  has_computed_ = true;
  ++next_step_;
  return Task{{.step = round->step,
               .begin = batch.begin,
               .count = batch.count,
               .batch = round->batch,
               .is_last = is_merged && (round->length == 1 || round->step < flushed_before_),
               .lr = round->lr},
              is_merged};
}

// The task has no batch if it only takes in the parameters, or only makes the push.
std::optional<RoundRunner::Task> RoundRunner::continue_round(bool has_parameters, bool is_leaving) {
  const protocol::Round& round = *find(next_step_ - 1);
  const bool is_over = is_leaving || open_->is_cut_short || round.step < flushed_before_ ||
                       (round.length > 0 && open_->steps >= round.length);
  Task task{{.step = round.step, .batch = round.batch, .is_last = is_over, .lr = round.lr}};
  if (!open_->is_merged) {
    const bool is_due = is_over || (round.length > 0 && open_->steps == round.merge_after);
    if (is_due && !has_parameters) return std::nullopt;
    open_->is_merged = has_parameters && (is_due || round.length == 0);
    task.takes_parameters = task.compute.rebases = open_->is_merged;
  }
  if (is_over) return task;
  const protocol::Range batch = use_batch(round);
  if (batch.count == 0) return task.takes_parameters ? std::optional(task) : std::nullopt;
  task.compute.begin = batch.begin;
  task.compute.count = batch.count;
  task.compute.is_last = ++open_->steps == round.length && open_->is_merged;
  return task;
}

RoundRunner::Position RoundRunner::finish_task(bool has_failed) {
  open_->is_cut_short = open_->is_cut_short || has_failed;
  computed_ = used_;
  return {open_->steps, used_};
}

std::uint64_t RoundRunner::push() {
  open_.reset();
  return std::exchange(unpushed_, 0);
}

void RoundRunner::decline(std::uint64_t samples) {
  used_ -= samples;
  unpushed_ -= samples;
  --open_->steps;
  open_->is_cut_short = true;
  if (unpushed_ == 0) open_.reset();
}

RoundRunner::Cancelled RoundRunner::cancel(Step step) {
  if (step != next_step_ && step + 1 != next_step_) return Cancelled::Nothing;
  begun_.clear();
  if (step != next_step_) {
    push();
    return Cancelled::LastRound;
  }
  // The coordinator cancels no worker that may have a round open before the cancelled one.
  if (open_) return Cancelled::Nothing;
  ++next_step_;
  return Cancelled::NextRound;
}

protocol::Ask RoundRunner::ask() const {
  if (!open_) return {incarnation_, next_step_};
  return {incarnation_, next_step_ - 1, open_->steps, used_};
}

protocol::Lease RoundRunner::samples() const {
  if (end_of(stream_) == 0) return {};  // No lease has come yet.
  protocol::Lease lease{.incarnation = incarnation_, .samples = stream_, .more = has_more_};
  drop_before(lease.samples, confirmed_);
  return lease;
}

bool RoundRunner::keep_begun() {
  std::erase_if(rounds_, [&](const protocol::Round& round) { return round.step >= next_step_; });
  flushed_before_ = std::min(flushed_before_, next_step_);
  return !begun_.empty();
}

protocol::InFlight RoundRunner::in_flight() const {
  if (begun_.empty()) return {};
  return {incarnation_, begun_, stream_, computed_};
}

}  // namespace paceline::core::ps
