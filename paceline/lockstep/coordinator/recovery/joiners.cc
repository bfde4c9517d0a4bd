#include "paceline/lockstep/coordinator/recovery/joiners.h"

#include <algorithm>
#include <set>

namespace paceline::lockstep {
namespace {

constexpr double kShortCopy = 0.1;      // Seconds that are not worth a second barrier.
constexpr double kShortBacklog = 1.5;   // The same for missed merges.
constexpr double kShareOfMerges = 0.4;  // of a joiner's link
constexpr double kMinBitsBesideCopy = 0.05;

}  // namespace

// While a large broadcast is in flight, a lone worker trains the steps of the next one. As in the
// live migration of a virtual machine, this repeats only while the backlog shrinks.
bool Joiners::can_join(WorkerId worker, WorkerId source) const {
  if (worker == run_.roster.main()) return false;
  if (log_.leads(log_.base_of(worker), log_.base_of(source))) {
    return is_far_behind(worker) && (!backlogs_.contains(worker) ||
                                     3 * log_.missed_bytes(worker) < 2 * backlogs_.at(worker));
  }
  const double copy = to_seconds(snapshots_.cost()) +
                      run_.links.of(worker).seconds(job_.planner_input.float32_bytes);
  return !stages_.contains(worker) && copy > std::max(kShortCopy, job_.plan.step_seconds);
}

bool Joiners::is_far_behind(WorkerId worker) const {
  const auto bytes = static_cast<double>(log_.missed_bytes(worker));
  const double round = job_.plan.step_seconds * static_cast<double>(job_.plan.steps);
  return bytes * run_.links.of(worker).seconds_per_byte > std::max(kShortBacklog, round);
}

bool Joiners::is_busy() const {
  return std::ranges::any_of(stages_, [](const auto& entry) {
    return entry.second != Stage::Queued && entry.second != Stage::Done;
  });
}

// The scripts obey these messages before they begin their next round.
CatchUpStep Joiners::join(WorkerId worker, WorkerId source) {
  run_.metrics.set_state(worker, Metrics::State::CatchingUp);
  if (log_.leads(log_.base_of(worker), log_.base_of(source))) {
    backlogs_[worker] = log_.missed_bytes(worker);
    return advance(worker, stages_[worker] = Stage::Replays);
  }
  const protocol::Position& best = run_.roster.at(source).report->position;
  if (!is_busy()) {
    weights_ = best.weights;
    for (const auto& [id, member] : run_.roster.all()) {
      if (member.is_available() && member.has_weights(best))
        run_.out.send(worker_node(id), protocol::Rebase{weights_});
    }
    snapshots_.forget(source);  // An open fetch has older weights.
    snapshots_.fetch(source);
  }
  stages_[worker] = weights_ == best.weights ? Stage::AwaitsCopy : Stage::Queued;
  return CatchUpStep::Wait;
}

CatchUpStep Joiners::next(WorkerId id) {
  if (!stages_.contains(id)) return CatchUpStep::Wait;
  const Member& member = run_.roster.at(id);
  Stage& stage = stages_[id];
  const bool was_queued = stage == Stage::Queued;
  const bool joins = member.state == MemberState::Joins;
  if (!joins || !member.is_available() || id == run_.roster.main()) stage = Stage::Done;
  const CatchUpStep step = member.is_idle() ? advance(id, stage) : CatchUpStep::Wait;
  if (stage != Stage::Done) return step;
  if (joins ? was_queued : job_.plan.shares.contains(id)) forget(id);
  return joins ? CatchUpStep::Arrive : CatchUpStep::Wait;
}

// A link keeps its order, so the answer to a RollCall acknowledges all earlier messages.
CatchUpStep Joiners::advance(WorkerId worker, Stage& stage) {
  if (stage == Stage::Queued && !is_busy()) stage = Stage::Done;
  if (stage == Stage::AwaitsCopy) {
    const std::optional<Replica>& copy = snapshots_.replica();
    if (copy && copy->base == weights_ &&
        copy->position.epoch == run_.roster.at(worker).report->epoch) {
      stage = Stage::Replays;
      return CatchUpStep::Copy;
    }
    if (!snapshots_.is_fetching()) stage = Stage::Done;
  } else if (stage == Stage::Replays) {
    const bool is_long = is_far_behind(worker);
    if (!log_.feed(worker, run_.out, 2 * run_.links.window_bytes(worker)) || is_long)
      return CatchUpStep::RollCall;
    stage = Stage::Done;
  }
  return CatchUpStep::Wait;
}

void Joiners::pin_merges() {
  std::set<std::uint64_t> needed;
  for (const auto& [worker, stage] : stages_) {
    const std::uint64_t base = run_.roster.at(worker).report->base;
    if (stage != Stage::Done) needed.insert({base, log_.leads(weights_, base) ? base : weights_});
  }
  log_.pin(std::move(needed));
}

void Joiners::leave_room(Plan& plan) const {
  if (!merges(plan.mode)) return;
  const double seconds = kShareOfMerges * plan.step_seconds * static_cast<double>(plan.steps) /
                         static_cast<double>(plan.shares.size());
  for (const auto& [worker, stage] : stages_) {
    if (stage == Stage::Done) continue;
    const double bits =
        32 * seconds / run_.links.of(worker).seconds(job_.planner_input.float32_bytes);
    plan.encoding.bits = std::min(plan.encoding.bits, std::max(bits, kMinBitsBesideCopy));
  }
}

}  // namespace paceline::lockstep
