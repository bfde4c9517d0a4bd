#include "paceline/core/lockstep/coordinator/joiners.h"

#include <algorithm>
#include <set>

namespace paceline::core::lockstep {
namespace {

constexpr double kShortCopy = 0.1;      // Seconds that are not worth a second barrier.
constexpr double kShortBacklog = 1.5;   // The same for missed merges.
constexpr double kShareOfMerges = 0.4;  // of a joiner's link
constexpr double kLeastBitsBesideCopy = 0.05;

}  // namespace

// While a large publication travels, a lone worker trains the steps of the next one. As in the live
// migration of a virtual machine, this repeats only while the backlog shrinks.
bool Joiners::can_join(WorkerId worker, WorkerId source) const {
  if (worker == run_.roster.main()) return false;
  if (log_.leads(log_.base_of(worker), log_.base_of(source))) {
    return is_far_behind(worker) && (!backlogs_.contains(worker) ||
                                     3 * log_.missed_bytes(worker) < 2 * backlogs_.at(worker));
  }
  const double copy =
      to_seconds(snapshots_.cost()) + run_.links.of(worker).seconds(job_.situation.float32_bytes);
  return !stages_.contains(worker) && copy > std::max(kShortCopy, job_.plan.step_seconds);
}

bool Joiners::is_far_behind(WorkerId worker) const {
  const auto bytes = static_cast<double>(log_.missed_bytes(worker));
  const double round = job_.plan.step_seconds * std::max(1.0, static_cast<double>(job_.plan.steps));
  return bytes * run_.links.of(worker).seconds_per_byte > std::max(kShortBacklog, round);
}

bool Joiners::is_busy() const {
  return std::ranges::any_of(stages_, [](const auto& entry) {
    return entry.second != Stage::Queued && entry.second != Stage::Done;
  });
}

// The scripts obey these messages before they begin their next round.
void Joiners::join(WorkerId worker, WorkerId source) {
  run_.roster.apply(worker, StandingEvent::Join);
  run_.stats_of(worker).state = WorkerStats::State::CatchingUp;
  if (log_.leads(log_.base_of(worker), log_.base_of(source))) {
    backlogs_[worker] = log_.missed_bytes(worker);
    stages_[worker] = next_stage(worker, Stage::Follows);
    return;
  }
  const protocol::Position& lead = run_.roster.at(source).report->position;
  if (!is_busy()) {
    weights_ = lead.weights;
    for (const auto& [id, presence] : run_.roster.all()) {
      if (presence.is_willing() && presence.has_weights(lead))
        run_.out.send(worker_node(id), protocol::Rebase{weights_});
    }
    snapshots_.forget(source);  // An open fetch has older weights.
    snapshots_.fetch(source);
  }
  stages_[worker] = weights_ == lead.weights ? Stage::AwaitsCopy : Stage::Queued;
}

void Joiners::advance() {
  std::set<std::uint64_t> needed;
  for (const auto& [worker, stage] : std::map(stages_)) {
    const Presence& presence = run_.roster.at(worker);
    Stage& next = stages_[worker];
    const bool joins = presence.standing == Standing::Joins;
    if (!joins || !presence.is_willing() || worker == run_.roster.main()) next = Stage::Done;
    if (next != Stage::Done && presence.is_idle()) next = next_stage(worker, stage);
    if (next != Stage::Done) {
      const std::uint64_t base = presence.report->base;
      needed.insert({base, log_.leads(weights_, base) ? base : weights_});
    } else if (joins) {
      // While somebody is behind, a run that does not merge yet would not begin to.
      using enum StandingEvent;
      run_.roster.apply(worker, merges(run_.progress.mode()) ? Arrive : Rejoin);
      if (stage == Stage::Queued) forget(worker);
    } else if (job_.plan.shares.contains(worker)) {
      forget(worker);
    }
  }
  log_.pin(std::move(needed));
}

// The worker answers each roll call when it has all that came before.
Joiners::Stage Joiners::next_stage(WorkerId worker, Stage stage) {
  if (stage == Stage::Queued) return is_busy() ? stage : Stage::Done;
  if (stage == Stage::AwaitsCopy) {
    const std::optional<Replica>& copy = snapshots_.replica();
    if (!copy || copy->base != weights_ ||
        copy->position.epoch != run_.roster.at(worker).report->epoch)
      return snapshots_.is_fetching() ? stage : Stage::Done;
    transfers_.restore(worker, *copy, false);
    return Stage::Follows;
  }
  const bool is_long = is_far_behind(worker);
  if (log_.feed(worker, run_.out, 2 * run_.links.window_bytes(worker)) && !is_long)
    return Stage::Done;
  run_.out.send(worker_node(worker),
                protocol::RollCall{run_.roster.assign(worker, run_.roster.next_round())});
  return Stage::Follows;
}

void Joiners::leave_room(Plan& plan) const {
  if (!merges(plan.mode)) return;
  const double seconds = kShareOfMerges * plan.step_seconds * static_cast<double>(plan.steps) /
                         static_cast<double>(plan.shares.size());
  for (const auto& [worker, stage] : stages_) {
    if (stage == Stage::Done) continue;
    const double bits = 32 * seconds / run_.links.of(worker).seconds(job_.situation.float32_bytes);
    plan.encoding.bits = std::min(plan.encoding.bits, std::max(bits, kLeastBitsBesideCopy));
  }
}

}  // namespace paceline::core::lockstep
