#include "paceline/lockstep/coordinator/membership/membership.h"

#include "paceline/base/text.h"

namespace paceline::lockstep {

void Membership::enroll(WorkerId worker, const protocol::Enroll& script) {
  run_.liveness.enroll(worker, script.process_id);
  roster_.add(worker, script);
  run_.step_times.enroll(worker);
  run_.metrics.set_state(worker, Metrics::State::Waiting);
  run_.out.log(core::Level::Info, cat("worker ", worker, " is in"));
  if (!roster_.is_remote(worker)) return run_.links.add_local(worker);
  // Probing a long link takes seconds, in which the worker could not train. But the host has
  // measured the path to the first leader, which a later coordinator may not be on.
  const core::Machine* const host =
      run_.options.history.term == 0 ? run_.machines.of(worker) : nullptr;
  if (host != nullptr && host->round_trip >= core::kLongRoundTrip && host->bytes_per_second > 0)
    return run_.links.add_measured(worker, *host);
  // Links are usually probed one at a time. But the run stands still while it awaits this worker,
  // as after a change of coordinator, so its probe starts at once.
  run_.links.measure(worker, run_.liveness.is_awaited(worker));
}

void Membership::remove(WorkerId id, std::optional<core::Failure> failure) {
  const Member& member = roster_.at(id);
  // The summary names the workers that were idle until the end.
  const bool has_stayed = !failure && member.has_ended() && member.report->is_valid;
  if (!has_stayed || run_.stats_of(id).state != Metrics::State::Idle)
    run_.metrics.set_state(id, Metrics::State::Out);
  run_.metrics.clear_share(id);
  run_.liveness.remove(id, std::move(failure));
  run_.links.cancel(id);
  roster_.remove(id);
  replication_.transfers.forget(id);
  replication_.replay.forget(id);
  replication_.joiners.forget(id);
  replication_.merge_log.set_base(id, 0);
}

// ---- orders and reports ----

void Membership::assign(WorkerId member, protocol::Assign round) {
  roster_.assign(member, round.round);
  run_.out.send(worker_node(member), std::move(round));
}

void Membership::end_epochs(const EpochEnds& ends) {
  for (const auto& [worker, run_epoch] : ends) {
    Member& member = roster_.edit(worker);
    if (member.has_left_loop()) continue;
    member.told = {member.report->epoch, member.report->until, run_epoch};
    member.told_at = run_.out.now();
    run_.out.send(worker_node(worker), *member.told);
  }
}

void Membership::take(WorkerId member, const protocol::Report& report) {
  const Member& before = roster_.at(member);
  if (before.has_left_loop() && report.epoch > before.report->epoch)
    run_.step_times.observe_epoch_end(member, to_seconds(run_.out.now() - before.told_at));
  if (!before.report && !run_.progress.has_begun() && roster_.is_remote(member))
    run_.links.confirm(member, replication_.snapshots.model_bytes());
  roster_.edit(member).report = report;
  if (roster_.at(member).is_idle()) roster_.apply(member, MemberEvent::Idle);
  replication_.merge_log.take(member, report);
}

// ---- health ----

void Membership::worsen(WorkerId id, Health found) {
  if (roster_.find(id)) roster_.edit(id).health = std::max(roster_.at(id).health, found);
}

void Membership::invalidate_replica(WorkerId worker, Health found) {
  worsen(worker, found);
  replication_.transfers.invalidate(worker);
}

// A suspect is idle while others compute its samples. The main script must run to its end, so a
// main worker that is banned stays, and gets no more samples.
std::vector<WorkerId> Membership::apply_guard() {
  std::vector<WorkerId> banned;
  for (const WorkerId worker : roster_.present()) {
    Member& member = roster_.edit(worker);
    member.is_quarantined = run_.guard.is_banned(worker) || run_.guard.suspect() == worker;
    if (member.health == Health::Corrupt && member.is_quarantined)
      invalidate_replica(worker, Health::Corrupt);
    if (run_.guard.is_banned(worker) && worker != roster_.main()) banned.push_back(worker);
  }
  if (!run_.guard.suspect() || roster_.can_train(run_.progress.rule())) return banned;
  run_.guard.abandon_outlier();
  return apply_guard();
}

// ---- from being late to training again ----

void Membership::mark_late(WorkerId straggler) {
  roster_.apply(straggler, MemberEvent::MarkLate);
  run_.out.send(worker_node(straggler), protocol::RollCall{new_round(straggler)});
  run_.out.log(core::Level::Info, cat("worker ", straggler, " is late at step ",
                                      run_.progress.step(), ", and the others go on without it"));
}

void Membership::recall(const std::set<WorkerId>& workers) {
  for (const WorkerId worker : workers) {
    if (roster_.at(worker).state == MemberState::Late)
      run_.out.send(worker_node(worker), protocol::Abandon{0});
    roster_.apply(worker, MemberEvent::Recall);
  }
}

void Membership::recover(WorkerId worker) {
  replication_.replay.recover(worker);
  roster_.apply(worker, MemberEvent::Recover);
  advance_recoveries();
}

void Membership::join(WorkerId worker, WorkerId source) {
  roster_.apply(worker, MemberEvent::Join);
  serve_joiner(worker, replication_.joiners.join(worker, source));
}

// The transfer depends on what the worker has now, so the roster changes after it.
std::uint64_t Membership::restore(WorkerId worker, const Replica& replica, bool needs_optimizer) {
  if (run_.progress.has_begun()) {
    run_.out.log(core::Level::Info, cat("worker ", worker, " gets a state transfer, because ",
                                        replication_.replay.obstacle(worker)));
  }
  const std::uint64_t round = run_.progress.next_round();
  replication_.transfers.send(worker, replica, needs_optimizer, round);
  heal(worker);
  roster_.edit(worker).told.reset();
  return roster_.assign(worker, round);
}

void Membership::advance() {
  // The means reach a straggler's process even while its script stalls.
  for (const WorkerId worker : roster_.behind()) replication_.merge_log.feed(worker, run_.out);
  advance_recoveries();
  for (const WorkerId id : roster_.present()) serve_joiner(id, replication_.joiners.next(id));
  replication_.joiners.pin_merges();
}

void Membership::advance_recoveries() {
  Replayer& replay = replication_.replay;
  for (const WorkerId id : roster_.present()) {
    CatchUpStep step = replay.next(id);
    for (; step == CatchUpStep::Replay; step = replay.next(id)) replay.send_step(id, new_round(id));
    if (step == CatchUpStep::Copy)
      replay.await_copy(id, restore(id, *replication_.snapshots.replica()));
    if (step != CatchUpStep::Fail) continue;
    replay.forget(id);
    roster_.apply(id, MemberEvent::FailToRecover);
  }
}

void Membership::serve_joiner(WorkerId worker, CatchUpStep step) {
  if (step == CatchUpStep::Copy) restore(worker, *replication_.snapshots.replica(), false);
  if (step == CatchUpStep::RollCall)
    run_.out.send(worker_node(worker), protocol::RollCall{new_round(worker)});
  if (step != CatchUpStep::Arrive) return;
  // While one worker trains alone, the joiner misses no further merges, so it is current at once.
  using enum MemberEvent;
  roster_.apply(worker, merges(run_.progress.mode()) ? Arrive : Rejoin);
}

}  // namespace paceline::lockstep
