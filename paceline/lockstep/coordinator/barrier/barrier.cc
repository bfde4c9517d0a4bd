#include "paceline/lockstep/coordinator/barrier/barrier.h"

#include <algorithm>
#include <string>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/failures.h"

namespace paceline::lockstep {

void Barrier::take(WorkerId worker, const protocol::Report& report) {
  if (worker == run_.roster.main()) sync_points_.take(report);
  if (!report.has_ended) return;
  const std::uint64_t trained = report.is_valid ? count_of(report.position.trained) : 0;
  ends_.trained = std::max(ends_.trained.value_or(0), trained);
  if (report.is_valid) ends_.step = std::max(ends_.step, report.position.step);
}

void Barrier::advance() {
  PACELINE_CHECK(rounds_.is_empty(), "a barrier has no open round");
  awaited_ = unsettled(run_.roster);
  if (!awaited_.empty()) return;
  run_.findings.take_if_any(sync_points_.update_main());
  BarrierView view{run_.roster, run_.progress, job_, ends_};
  do {
    update(view);
  } while (perform(decide(view), view));
}

void Barrier::update(BarrierView& view) const {
  std::optional<BestReplica>& best = view.best;
  if (view.stage == BarrierView::Stage::Replica)
    best = find_best_replica(run_.roster, job_.plan, snapshots_.replica());
  const std::uint64_t step = best ? best->position.step : 0;
  view.copies = {best && snapshots_.covers(best->position), snapshots_.is_fetching(),
                 replication_.transfers.find_backup(best ? count_of(best->position.trained) : 0),
                 run_.machines.has_newer_checkpoint({step, step})};
  if (view.stage < BarrierView::Stage::Main) return;
  view.main_needs = sync_points_.need(best->position, is_epoch_over(view));
  BarrierView::Recovering& recovering = view.recovering = {};
  for (const auto& [worker, member] : run_.roster.all()) {
    if (!member.report || worker == run_.roster.main()) continue;
    if (member.state == MemberState::Replays) {
      if (replication_.replay.is_near(worker)) recovering.near.insert(worker);
    } else {
      if (replication_.replay.can_recover(worker)) recovering.possible.insert(worker);
      if (best->worker && !scheduler_.dry_runs().is_aligned(worker, best->position.step) &&
          replication_.joiners.can_join(worker, *best->worker))
        recovering.joiners.insert(worker);
    }
  }
}

bool Barrier::perform(const BarrierAction& action, BarrierView& view) {
  using Kind = BarrierAction::Kind;
  using Stage = BarrierView::Stage;
  const auto worker = [&] { return *action.workers.begin(); };
  // The script must give its snapshot before it leaves its loop.
  if (action.kind == Kind::EndEpoch && !action.workers.empty() && snapshots_.is_cheap() &&
      !outlasts_main_script(*view.best))
    snapshots_.fetch(worker());
  members_.end_epochs(action.epoch_ends);
  switch (action.kind) {
    case Kind::Accept:
      accept(view);
      return true;
    case Kind::Complete:
      ends_.is_complete = true;
      return true;
    case Kind::Fetch:
      snapshots_.fetch(worker());
      return true;
    case Kind::Release:
      run_.out.send(worker_node(worker()), protocol::Goodbye{});
      scheduler_.remove(worker(), std::nullopt);
      scheduler_.remove_dropped();
      return true;
    case Kind::Enter:
      // The main script may wait until the status shows all other workers as out.
      for (const WorkerId id : action.workers) run_.metrics.set_state(id, Metrics::State::Out);
      view.stage = Stage::Replica;
      if (view.best->worker && !run_.roster.find(*view.best->worker)) return true;  // It has left.
      run_.progress.enter(view.loop.value_or(Loop{view.best->position.epoch}));
      view.stage = Stage::Main;
      return true;
    case Kind::Recover:
      members_.recover(worker());
      view.stage = std::min(view.stage, Stage::Plan);  // The others need a plan without it.
      return true;
    case Kind::Join:
      members_.join(worker(), *view.best->worker);
      view.stage = Stage::Plan;
      return true;
    case Kind::Proceed:
      run_.findings.take_if_any(sync_points_.note(view.main_needs));
      view.stage = Stage::Plan;
      return true;
    case Kind::Propose:
      view.proposal = scheduler_.propose(*view.best);
      view.stage = Stage::Start;
      return true;
    default:
      conclude(action, view);
      return false;
  }
}

void Barrier::conclude(const BarrierAction& action, const BarrierView& view) {
  using Kind = BarrierAction::Kind;
  const auto worker = [&] { return *action.workers.begin(); };
  switch (action.kind) {
    case Kind::Wait:
      awaited_ = action.workers;
      return;
    case Kind::Recall:
      return members_.recall(action.workers);
    case Kind::FetchBackup:
      return replication_.transfers.recover(view.copies.backup);
    case Kind::AwaitDisk:
      return run_.metrics.await_checkpoint(view.best ? view.best->position.step : 0);
    case Kind::Restart:
      return restart(action.workers);
    case Kind::Revive:
      scheduler_.restart_with(std::nullopt);
      if (action.workers.empty()) return members_.recall(away(run_.roster));
      if (!fetch(*view.best)) return;
      scheduler_.restart_with(worker());
      members_.rejoin(worker());
      members_.restore(worker(), *snapshots_.replica());
      return;
    case Kind::ServeMain:
      run_.findings.take_if_any(sync_points_.note(view.main_needs));
      if (!action.workers.empty() && fetch(*view.best))
        members_.restore(worker(), *snapshots_.replica());
      return;
    case Kind::Broadcast:
      scheduler_.adopt_broadcast(*view.proposal, *view.best);
      begin_rounds(view.best->position);
      return rounds_.drain();
    case Kind::Begin:
      return begin(action, view);
    default:
      return;
  }
}

void Barrier::accept(BarrierView& view) {
  const BestReplica& best = *view.best;
  replication_.transfers.recover(std::nullopt);
  run_.metrics.await_checkpoint(std::nullopt);
  announce_loss(best);
  // The best replica counts as healthy from now on, because the run has no better one.
  if (best.worker) members_.heal(*best.worker);
  run_.move_to(best.position);
  run_.progress.count_backlog(best.position);
  replication_.journal.move_to(id_of(best.position));
  view.loop = find_loop(view);
  view.stage = BarrierView::Stage::Departures;
}

// A new coordinator knows the progress of the last one only up to its last second. So it also warns
// if it sees no loss, but must go on from a copy.
void Barrier::announce_loss(const BestReplica& best) {
  const std::uint64_t dropped = run_.progress.dropped_by(best.position);
  const bool is_estimate = !std::exchange(has_accepted_, true) && !run_.progress.has_begun() &&
                           run_.options.history.reached > 0;
  if (dropped <= 1 && !(is_estimate && !best.worker)) return;
  const bool has_garbage = std::ranges::any_of(run_.roster.present(), [&](WorkerId id) {
    return run_.roster.at(id).health >= Health::Corrupt;
  });
  const char* const why =
      has_garbage ? "the newer weights are corrupt" : "the workers with newer weights are lost";
  const std::string steps =
      dropped <= 1 ? "any later steps" : cat(is_estimate ? "at least " : "", dropped, " steps");
  run_.out.log(core::Level::Warning,
               core::going_back(cat("step ", best.position.step), steps, why));
}

// After its training the main script may change its model, or crash, so the run usually takes a
// snapshot first. Returns true if that is needless: another script stays with the last replica, and
// could send it well within the time limit of a shutdown.
bool Barrier::outlasts_main_script(const BestReplica& best) const {
  if (!job_.script.phase.lingers || best.position.step != job_.script.last_step) return false;
  const double bytes = kReplicaOverModel * static_cast<double>(snapshots_.model_bytes());
  return std::ranges::any_of(run_.roster.present(), [&](WorkerId id) {
    return id != run_.roster.main() && run_.roster.at(id).has_weights(best.position) &&
           run_.links.of(id).seconds(bytes) < to_seconds(run_.options.timeouts.save) / 4;
  });
}

// These scripts cannot go back to their first epoch.
void Barrier::restart(const std::set<WorkerId>& workers) {
  run_.metrics.await_checkpoint(std::nullopt);
  if (run_.liveness.await_lost_machine()) return;
  const std::string loss = "all workers that trained were lost before the first checkpoint";
  if (!job_.script.phase.is_first())
    return run_.progress.fail(loss + " of the script's current phase. Go on with --resume",
                              core::StopCause::PhaseLost);
  const protocol::Expelled message{.incarnation = 1, .why = loss + ", so the scripts start again"};
  run_.out.log(core::Level::Warning, message.why);
  for (const WorkerId worker : workers)
    scheduler_.expel(worker, core::FailureCause::Error, message);
}

void Barrier::begin(const BarrierAction& action, const BarrierView& view) {
  const Proposal& proposal = *view.proposal;
  for (const WorkerId worker : action.workers) replication_.merge_log.feed(worker, run_.out);
  const Replica* const copy = action.workers.empty() ? nullptr : fetch_for(action, *view.best);
  if (!action.workers.empty() && copy == nullptr) return;
  scheduler_.adopt(proposal.activity, *proposal.plan, proposal.candidates);
  for (const WorkerId worker : action.workers) {
    members_.restore(worker, *copy, action.needs_optimizer);
    if (run_.roster.at(worker).is_idle())
      scheduler_.expel(worker, core::FailureCause::Error,
                       {0, "it has reported rounds that it never got"});
  }
  awaited_ = unsettled(run_.roster);
  if (!awaited_.empty() || !action.workers.empty()) return;
  for (const Candidate& worker : proposal.candidates) members_.rejoin(worker.id);
  if (!run_.progress.has_begun()) {
    scheduler_.speedup_estimator().begin();
    run_.progress.begin(run_.out.real_time());
    run_.out.log(core::Level::Info, cat("training begins at step ", view.best->position.step));
  }
  begin_rounds(view.best->position);
}

void Barrier::begin_rounds(const protocol::Position& position) {
  for (const auto& [worker, share] : job_.plan.shares)
    PACELINE_CHECK(run_.roster.at(worker).has_weights(position),
                   "workers begin with the best replica");
  run_.findings.take_if_any(sync_points_.resume());
  scheduler_.begin_rounds(position, sync_step());
}

bool Barrier::fetch(const BestReplica& best, Snapshots::Kind kind) {
  if (!best.worker || (snapshots_.replica() && snapshots_.replica()->position == best.position))
    return true;
  snapshots_.fetch(*best.worker, kind);
  awaited_ = {*best.worker};
  return false;
}

// Fetches the replica with which the next plan begins. All workers wait meanwhile, so this asks for
// a snapshot without weights if the receivers can get the weights from their base.
const Replica* Barrier::fetch_for(const BarrierAction& begin, const BestReplica& best) {
  const MergeLog& log = replication_.merge_log;
  const std::optional<Replica>& brief = snapshots_.brief();
  const bool has_brief = brief && brief->position == best.position;
  const std::uint64_t base = has_brief ? brief->base : best.worker ? log.base_of(*best.worker) : 0;
  const auto needs_more = [&](WorkerId id) {
    return log.base_of(id) != base ||
           !replication_.transfers.keeps_optimizer(id, best.position, begin.needs_optimizer);
  };
  if (base == 0 || std::ranges::any_of(begin.workers, needs_more))
    return fetch(best) ? &*snapshots_.replica() : nullptr;
  if (has_brief) return &*brief;
  return fetch(best, Snapshots::Kind::Brief) ? &*snapshots_.replica() : nullptr;
}

// The workers of the last plan have made all its steps, so no awaited worker has a better replica.
std::optional<Wait> Barrier::wait() const {
  if (awaited_.empty()) return std::nullopt;
  Wait wait{.place = {run_.progress.last_round()}, .awaited = awaited_};
  for (const auto& [worker, share] : job_.plan.shares) {
    const Member* const member = run_.roster.find(worker);
    if (member == nullptr || awaited_.contains(worker) || member->has_left_loop()) continue;
    if (member->has_healthy_replica() && member->report->position.step >= run_.progress.step())
      wait.ready[worker] = 0;
  }
  return wait;
}

// ---- the end of the run ----

// A worker that hangs never reports. So without `may_wait`, this does not wait for all reports,
// and fetches the best replica of the workers that have reported.
bool Barrier::fetch_last(bool may_wait, bool is_ok) {
  const bool is_settled = rounds_.is_empty() && unsettled(run_.roster).empty();
  if (!is_settled && (may_wait || snapshots_.is_fetching())) return false;
  run_.guard.abandon_outlier();
  BarrierView view{run_.roster, run_.progress, job_, ends_};
  update(view);
  const BarrierAction action = decide(view);
  if (may_wait && action.kind == BarrierAction::Kind::Recall) return perform(action, view);
  replication_.transfers.recover(view.copies.backup);
  if (view.copies.backup) return false;
  if (view.best && !view.copies.has_best) {
    using Kind = Snapshots::Kind;
    const BestReplica source =
        is_ok && may_wait ? *view.best : find_prompt_source(run_.roster, *view.best);
    const bool is_complete = is_ok && is_result(run_.roster, source.position);
    if (!fetch(source, is_complete ? Kind::Result : Kind::Whole)) return false;
  }
  if (snapshots_.replica()) {
    run_.move_to(snapshots_.replica()->position);
    run_.progress.count_backlog(snapshots_.replica()->position);
  }
  return is_settled || run_.roster.has_main_ended();
}

}  // namespace paceline::lockstep
