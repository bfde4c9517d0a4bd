#include "paceline/lockstep/coordinator/barrier/decide.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/protocol/validate.h"

namespace paceline::lockstep {
namespace {

using Next = BarrierAction::Kind;

// Decides which replica survives. A later field counts only if all earlier ones are equal.
struct ReplicaRank {
  bool is_usable = false;     // Its weights are not corrupt.
  std::uint64_t trained = 0;  // positions
  bool is_valid = false;      // It has neither drifted, nor has its script changed it.
  bool keeps_count = false;   // It belongs to a main loop that must not repeat a failed step.
  // Higher for a replica with fewer steps. Of two replicas that have trained the same positions,
  // the one with more steps has made a step that trained nothing.
  std::uint64_t unused_steps = 0;
  bool is_in_plan = false;  // The plan can then go on without a transfer.
  std::uint64_t epoch = 0;
  bool is_local = false;  // It costs least to fetch.
  auto operator<=>(const ReplicaRank&) const = default;
};

std::uint64_t trained_by(const BestReplica& best) { return count_of(best.position.trained); }

// Before the run goes back to an older replica, it asks everybody who may have a better one.
BarrierAction choose_replica(const BarrierView& view) {
  const std::optional<BestReplica>& best = view.best;
  const bool is_current =
      best && trained_by(*best) / view.job.script.global_batch >= view.progress.batches();
  const bool is_corrupt =
      best && best->worker && view.roster.at(*best->worker).health == Health::Corrupt;
  const std::set<WorkerId> stragglers = away(view.roster);
  if ((!is_current || is_corrupt) && !stragglers.empty()) return {Next::Recall, stragglers};
  if (view.copies.backup) return {Next::FetchBackup};
  // A new coordinator may not know how far the run has come.
  if (view.copies.is_disk_better && (!is_current || !view.progress.has_begun()))
    return {Next::AwaitDisk};
  if (best) return {Next::Accept};
  const std::vector<WorkerId> all = view.roster.present();
  const auto is_idle = [&](WorkerId id) { return view.roster.at(id).is_idle(); };
  if (all.empty() || !std::ranges::all_of(all, is_idle)) return {Next::Wait};
  return {Next::Restart, {all.begin(), all.end()}};
}

bool has_ended_with(const Roster& roster, WorkerId worker, const BestReplica& best) {
  const Member& member = roster.at(worker);
  return worker != roster.main() && member.has_ended() && member.report->is_valid &&
         !member.is_leaving && member.has_healthy_replica() && best.position.step > 0 &&
         count_of(member.report->position.trained) >= trained_by(best);
}

// The coordinator's copy dies with the coordinator. So the scripts that have ended with the last
// model stay until it is saved. Another machine stays only if nobody else does.
bool keeps_the_result(const Roster& roster, WorkerId worker, const BestReplica& best) {
  const auto has_it = [&](WorkerId id) { return has_ended_with(roster, id, best); };
  return has_it(worker) &&
         (!roster.is_remote(worker) || std::ranges::count_if(roster.present(), has_it) == 1);
}

// If the last merge was lost, the best replica has more parts of the same steps than the ended
// scripts. So an equal step is enough.
bool have_scripts_ended_at(const ScriptEnds& ends, const BestReplica& best) {
  if (trained_by(best) == 0) return false;
  return ends.trained >= trained_by(best) || ends.step == best.position.step;
}

bool is_due_to_go(const BarrierView& view, WorkerId worker) {
  const Member& member = view.roster.at(worker);
  if (member.is_leaving) return true;
  return worker != view.roster.main() && (member.has_ended() || view.ends.is_complete);
}

// While the main worker and another one stay with the best replica, the shutdown fetches it, once.
bool is_kept_by_two(const Roster& roster, const BestReplica& best) {
  const Member* const main = roster.find(roster.main());
  if (main == nullptr || main->is_leaving || !main->has_weights(best.position)) return false;
  return std::ranges::any_of(roster.present(),
                             [&](WorkerId id) { return has_ended_with(roster, id, best); });
}

bool may_have_last_copy(const BarrierView& view, const Member& member) {
  if (!member.has_weights(view.best->position)) return false;
  if (view.copies.has_best || is_kept_by_two(view.roster, *view.best)) return false;
  // If this script has ended, the others with its weights are about to end too.
  return !view.loop || member.has_ended();
}

bool awaits_next_training(const BarrierView& view, const Member& member) {
  if (!view.job.script.phase.lingers || view.roster.find(view.roster.main()) == nullptr)
    return false;
  return member.has_ended() && member.report->is_valid && !member.is_leaving;
}

BarrierAction release_departing(const BarrierView& view) {
  if (!view.ends.is_complete && !view.loop && have_scripts_ended_at(view.ends, *view.best))
    return {Next::Complete};
  std::set<WorkerId> staying;
  for (const WorkerId worker : view.roster.present()) {
    switch (leave_case_of(view, worker)) {
      case LeaveCase::Unreported:
      case LeaveCase::Needed:
        break;
      case LeaveCase::HasLastCopy:
        if (!view.copies.is_fetching) return {Next::Fetch, {worker}};
        if (!view.loop) return {Next::Wait};
        break;  // The others go on during the fetch.
      case LeaveCase::Lingers:
      case LeaveCase::KeepsResult:
        staying.insert(worker);
        break;
      case LeaveCase::Free:
        return {Next::Release, {worker}};
    }
  }
  return {Next::Enter, staying};
}

// The successor of a lost main worker may be a straggler.
std::optional<BarrierAction> await_late_main(const BarrierView& view) {
  if (!view.roster.has_main()) return {};
  const Member& main = view.roster.at(view.roster.main());
  if (main.has_state(view.best->position)) return {};
  if (main.state == MemberState::Late) return BarrierAction{Next::Recall, {view.roster.main()}};
  return main.catches_up() ? std::optional(BarrierAction{Next::Wait}) : std::nullopt;
}

// No worker that can still train has the best replica. So one such worker gets a copy. Its next
// report then tells the run where the epoch ends.
BarrierAction revive(const BarrierView& view) {
  const std::uint64_t epoch = view.progress.loop().epoch;
  const EpochEnds ends = skipped_epochs(view.roster, {}, epoch);
  for (const WorkerId worker : view.roster.present()) {
    const Member& member = view.roster.at(worker);
    if (member.is_available() && member.is_idle() && member.report->epoch >= epoch)
      return {Next::Revive, {worker}, ends};
  }
  return {Next::Revive, {}, ends};
}

BarrierAction serve_main(const BarrierView& view) {
  using Need = SyncPoints::Need::Kind;
  if (const auto action = await_late_main(view)) return *action;
  if (!view.loop) return revive(view);
  const WorkerId main = view.roster.main();
  const auto [need, run_epoch] = view.main_needs;
  if (need == Need::Replica) return {Next::ServeMain, {main}};
  if (need == Need::EpochOver) return {Next::ServeMain, {}, {{main, run_epoch}}};
  return {need == Need::Time || need == Need::Restart ? Next::ServeMain : Next::Proceed};
}

BarrierAction end_epoch(const BarrierView& view) {
  const BestReplica& best = *view.best;
  const auto [epoch, until] = view.progress.loop();
  const std::uint64_t run_epoch = best.position.step >= until ? epoch : kAfterTraining;
  BarrierAction action{Next::EndEpoch};
  for (const auto& [worker, member] : view.roster.all()) {
    if (!member.is_available() || !member.has_weights(best.position)) continue;
    const std::uint64_t own = member.report->epoch;
    const bool is_waiting = member.told != protocol::EpochOver{epoch, until, run_epoch};
    if (is_waiting && best.worker && !view.copies.is_fetching && !view.copies.has_best)
      action.workers = {*best.worker};
    action.epoch_ends.emplace_back(worker, own == epoch ? run_epoch : own);
  }
  for (const auto& end : skipped_epochs(view.roster, view.job.plan, epoch))
    action.epoch_ends.push_back(end);
  return action;
}

// The next plan should include the recovering workers that have nearly caught up.
BarrierAction gather(const BarrierView& view) {
  const protocol::Position& position = view.best->position;
  const std::uint64_t epoch = view.progress.loop().epoch;
  BarrierAction action;
  for (const auto& [worker, member] : view.roster.all()) {
    // A new coordinator has no plan yet. A script with the best weights has trained its epoch, so
    // it must end that epoch in the usual way, and must not be told to skip it.
    if (view.job.plan.shares.empty() && member.has_weights(position) &&
        member.report->epoch < epoch)
      action.epoch_ends.emplace_back(worker, member.report->epoch);
    if (view.recovering.near.contains(worker) && !member.has_state(position))
      action.workers.insert(worker);
  }
  for (const auto& end : skipped_epochs(view.roster, view.job.plan, epoch))
    action.epoch_ends.push_back(end);
  action.kind = action.workers.empty() ? Next::Propose : Next::Wait;
  return action;
}

// A worker of the next plan may catch up first, if the last plan's workers can train meanwhile.
std::optional<WorkerId> find_recovering(const BarrierView& view) {
  const protocol::Position& position = view.best->position;
  const Plan& plan = *view.proposal->plan;
  const bool replays = exchanges_gradients(plan.mode);
  const bool has_log = merges(plan.mode) && plan.encoding.compression == Compression::Sparse;
  if (!view.progress.has_begun() || !(replays || has_log)) return std::nullopt;
  std::uint64_t capacity = 0;
  for (const auto& [worker, member] : view.roster.all()) {
    const bool is_ready = replays ? member.has_state(position) : member.has_weights(position);
    if (view.job.plan.shares.contains(worker) && is_ready) capacity += member.script.capacity;
  }
  if (capacity < view.job.script.global_batch) return std::nullopt;
  for (const WorkerId worker : replays ? view.recovering.possible : view.recovering.joiners) {
    if (plan.shares.contains(worker) && !view.roster.at(worker).has_weights(position))
      return worker;
  }
  return std::nullopt;
}

// Begins the proposed plan, and names the workers that need the best replica first. Workers that
// merge keep their own optimizers, and need not begin together. So they do not wait for one whose
// script is still validating, for example.
BarrierAction start_plan(const BarrierView& view) {
  if (!view.proposal) return {Next::Wait};
  const Proposal& proposal = *view.proposal;
  if (!proposal.plan) return {Next::Recall, away(view.roster)};
  const protocol::Position& position = view.best->position;
  const std::uint64_t epoch = view.progress.loop().epoch;
  BarrierAction wait{Next::Wait};
  BarrierAction begin{.kind = Next::Begin, .needs_optimizer = !merges(proposal.plan->mode)};
  for (const auto& [worker, share] : proposal.plan->shares) {
    const Member& member = view.roster.at(worker);
    const bool has_weights = member.has_weights(position);
    if (has_weights && !begin.needs_optimizer) continue;
    if (!member.has_state(position)) begin.workers.insert(worker);
    if (member.report->epoch >= epoch) continue;
    wait.workers.insert(worker);
    wait.epoch_ends.emplace_back(worker, has_weights ? member.report->epoch : epoch);
  }
  if (!wait.workers.empty()) return wait;
  const std::optional<WorkerId> worker = find_recovering(view);
  if (worker && begin.needs_optimizer) return {Next::Recover, {*worker}};
  if (proposal.activity == Activity::Broadcast) return {Next::Broadcast};
  return worker ? BarrierAction{Next::Join, {*worker}} : begin;
}

}  // namespace

BarrierAction decide(const BarrierView& view) {
  using Stage = BarrierView::Stage;
  if (view.stage == Stage::Replica) return choose_replica(view);
  PACELINE_CHECK(view.best, "the barrier has accepted a replica");
  if (view.stage == Stage::Departures) return release_departing(view);
  if (view.stage == Stage::Main) return serve_main(view);
  if (view.stage == Stage::Plan) return is_epoch_over(view) ? end_epoch(view) : gather(view);
  return start_plan(view);
}

LeaveCase leave_case_of(const BarrierView& view, WorkerId worker) {
  const Member& member = view.roster.at(worker);
  if (!member.report) return LeaveCase::Unreported;
  if (!is_due_to_go(view, worker)) return LeaveCase::Needed;
  if (may_have_last_copy(view, member)) return LeaveCase::HasLastCopy;
  if (awaits_next_training(view, member)) return LeaveCase::Lingers;
  if (keeps_the_result(view.roster, worker, *view.best)) return LeaveCase::KeepsResult;
  return LeaveCase::Free;
}

// A worker that has dropped out of the plan may still have the best replica.
std::set<WorkerId> unsettled(const Roster& roster) {
  std::set<WorkerId> found;
  for (const auto& [worker, member] : roster.all()) {
    if (member.state == MemberState::Late || member.catches_up()) continue;
    if (member.assigned > 0 && !member.is_idle()) found.insert(worker);
  }
  return found;
}

std::set<WorkerId> away(const Roster& roster) {
  std::set<WorkerId> found;
  for (const WorkerId worker : roster.behind()) {
    if (!roster.at(worker).is_idle()) found.insert(worker);
  }
  return found;
}

std::optional<BestReplica> find_best_replica(const Roster& roster, const Plan& plan,
                                             const std::optional<Replica>& snapshot) {
  std::optional<BestReplica> best;
  ReplicaRank highest;
  for (const WorkerId worker : roster.present()) {
    const Member& member = roster.at(worker);
    if (!member.has_replica()) continue;
    const protocol::Position& position = member.report->position;
    const bool is_usable = member.health != Health::Corrupt;
    const ReplicaRank rank{
        .is_usable = is_usable,
        .trained = is_usable ? count_of(position.trained) : 0,
        .is_valid = member.report->is_valid && member.health == Health::Healthy,
        .keeps_count = worker == roster.main() && member.script.auditing.may_count,
        .unused_steps = UINT64_MAX - position.step,
        .is_in_plan = plan.shares.contains(worker),
        .epoch = position.epoch,
        .is_local = !roster.is_remote(worker)};
    if (best && rank <= highest) continue;
    best = {position, worker};
    highest = rank;
  }
  // The coordinator's snapshot must have trained more than the workers' replicas, unless those are
  // corrupt. So an untrained snapshot is not chosen when no replica is left: it cannot help a
  // script that has passed its first epoch.
  if (snapshot &&
      (count_of(snapshot->position.trained) > highest.trained || (best && !highest.is_usable)))
    return BestReplica{snapshot->position};
  return best;
}

BestReplica find_prompt_source(const Roster& roster, const BestReplica& best) {
  if (!best.worker || roster.at(*best.worker).has_ended()) return best;
  for (const auto& [worker, member] : roster.all()) {
    if (has_ended_with(roster, worker, best)) return {member.report->position, worker};
  }
  return best;
}

bool is_result(const Roster& roster, const protocol::Position& position) {
  if (!roster.has_main_ended()) return false;
  const Member& main = roster.at(roster.main());
  if (main.script.last_step == 0) return false;  // A plain loop may have stopped early.
  const std::uint64_t end = std::max(main.script.last_step, main.report->until);
  return count_of(position.trained) / main.script.global_batch >= end;
}

std::optional<Loop> find_loop(const BarrierView& view) {
  std::optional<Loop> loop;
  for (const WorkerId worker : view.roster.present()) {
    const Member& member = view.roster.at(worker);
    if (!member.is_available() || !member.has_weights(view.best->position)) continue;
    const Loop own{member.report->epoch, std::min(member.report->until, protocol::kMaxSteps)};
    // It is enough that one worker has found the end of a stream.
    const bool is_same_stream =
        loop && loop->epoch == own.epoch && view.job.script.epoch_steps == 0;
    loop = is_same_stream ? std::min(*loop, own) : std::max(loop.value_or(own), own);
  }
  return loop;
}

// A loop that may count gets no extra step, so its backlog moves into the next epoch.
bool is_epoch_over(const BarrierView& view) {
  const bool needs_extra_step = view.progress.backlog() > 0 && !view.job.script.auditing.may_count;
  return view.ends.is_complete ||
         (view.best->position.step >= view.progress.loop().until && !needs_extra_step);
}

// Workers that catch up are left out, because the replayed steps lead them through the epochs.
EpochEnds skipped_epochs(const Roster& roster, const Plan& plan, std::uint64_t epoch) {
  EpochEnds ends;
  for (const auto& [worker, member] : roster.all()) {
    if (plan.shares.contains(worker) || !member.is_available() || !member.is_idle()) continue;
    if (!member.catches_up() && member.report->epoch < epoch) ends.emplace_back(worker, epoch);
  }
  return ends;
}

}  // namespace paceline::lockstep
