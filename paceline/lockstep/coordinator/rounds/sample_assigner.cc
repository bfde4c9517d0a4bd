#include "paceline/lockstep/coordinator/rounds/sample_assigner.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/protocol/validate.h"

namespace paceline::lockstep {
namespace {

// A final merge is a larger, more precise merge before the script validates or saves. These
// constants limit its time, as a share of the time since the last one. A planned one recurs, for
// example after each epoch, so it must be cheap. If a script leaves its loop without notice, the
// training is usually over, so that merge may take longer.
constexpr double kPlannedFinalShare = 0.02;
constexpr double kSuddenFinalShare = 0.5;
constexpr double kSuddenFinalSeconds = 2;  // at most

}  // namespace

void SampleAssigner::begin_at(const protocol::Position& position, std::uint64_t epoch) {
  if (std::exchange(epoch_, epoch) != epoch) epoch_start_ = position.step;
  step_ = position.step;
  backlog_ = gaps(position.trained, step_ * global_batch_);
}

// The backlog can usually wait until the epoch ends. But the guard cannot resolve an outlier until
// its samples are trained again, so the backlog comes first while there is a suspect.
void SampleAssigner::take_steps(Round& round, std::uint64_t until) {
  PACELINE_CHECK(!job_.plan.shares.empty(), "a round has a worker");
  protocol::Assign& assign = round.assign;
  assign.step = step_;
  assign.epoch = epoch_;
  if (job_.activity() == Activity::Broadcast) {
    assign.steps = 0;
    return;
  }
  assign.is_extra = step_ >= until || (is_backlog_urgent() && !job_.script.auditing.may_count);
  if (assign.is_extra) return round.audit.reset();
  assign.steps = std::min({job_.plan.steps, until - step_, protocol::kMaxRoundSteps});
  step_ += assign.steps;
  const std::uint64_t since = std::max(epoch_start_, closed_ < until ? closed_ : 0);
  const double seconds =
      job_.plan.step_seconds * static_cast<double>(step_ - std::min(step_, since));
  if (step_ < until) {
    assign.encoding.final_bits =
        final_bits(job_.plan, std::min(kSuddenFinalSeconds, kSuddenFinalShare * seconds));
    return;
  }
  assign.encoding.bits = final_bits(job_.plan, kPlannedFinalShare * seconds);
  closed_ = until;
}

// The backlog at most doubles a part, so that one step does not take much longer.
void SampleAssigner::split_batches(Round& round, std::uint64_t until) {
  take_steps(round, until);
  if (round.assign.is_extra) return assign_backlog(round, step_);
  for (std::uint64_t step = round.assign.step; step < step_; ++step) {
    const bool is_audit = round.audit && step == round.assign.step;
    std::uint64_t begin = step * global_batch_;
    // A loop that may count gets no extra step, so the backlog displaces this step's positions.
    if (is_backlog_urgent() && !is_audit) {
      add(backlog_, {begin, global_batch_});
      assign_backlog(round, step);
      continue;
    }
    for (const auto& [worker, count] : is_audit ? round.audit->shares : job_.plan.shares) {
      if (count == 0) continue;
      Round::Share& share = round.shares[worker];
      share.parts.push_back({step, {std::exchange(begin, begin + count), count}});
      const std::uint64_t capacity = run_.roster.at(worker).script.capacity;
      if (!is_audit)
        add_backlog(share, step, std::min(count, capacity - std::min(capacity, count)));
    }
  }
}

// The step must make progress. If the backlog's first range fits no share and cannot be cut,
// the worker with the most memory takes it.
void SampleAssigner::assign_backlog(Round& round, std::uint64_t step) {
  const std::uint64_t before = count_of(backlog_);
  for (const auto& [worker, share] : job_.plan.shares) {
    add_backlog(round.shares[worker], step, share);
  }
  if (backlog_.empty() || count_of(backlog_) < before) return;
  const auto largest = std::ranges::max_element(round.shares, {}, [&](const auto& entry) {
    return job_.plan.trains(entry.first) ? run_.roster.at(entry.first).script.capacity : 0;
  });
  add_backlog(largest->second, step, backlog_front().count);
}

// Returns the backlog's first positions that lie in one window.
protocol::Range SampleAssigner::backlog_front() const {
  const protocol::Range first = backlog_.front();
  return {first.begin, std::min(first.count, global_batch_ - first.begin % global_batch_)};
}

// No part crosses the end of a window, and no rest is smaller than the minimum part.
void SampleAssigner::add_backlog(Round::Share& share, std::uint64_t step, std::uint64_t max_count) {
  while (!backlog_.empty() && max_count > 0) {
    const protocol::Range first = backlog_front();
    std::uint64_t count = std::min(first.count, max_count);
    if (count < first.count)
      count = std::min(count, first.count - std::min(first.count, batch_.min_part));
    if (count < first.count) count -= count % batch_.multiple;
    if (count < std::min(first.count, batch_.min_part)) return;
    share.parts.push_back({step, {first.begin, count}});
    remove(backlog_, {first.begin, count});
    max_count -= count;
  }
}

}  // namespace paceline::lockstep
