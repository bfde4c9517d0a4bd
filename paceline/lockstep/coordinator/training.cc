#include "paceline/lockstep/coordinator/training.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::lockstep {

Training::Training(RunState& run, const protocol::Enroll& script, std::optional<Replica> first)
    : run_(run), job_(script, run), replication_{run, job_, {run, job_.script, std::move(first)}} {
  run.progress.set_global_batch(script.global_batch);
  run.metrics.begin_phase(script);
  const std::optional<Replica>& resumed = replication_.snapshots.replica();
  if (run.options.history.term == 0 && resumed && !resumed->position.is_exact)
    run.metrics.add_difference(
        {"checkpoint", "the run has resumed from a checkpoint that was not exact"});
  if (run.options.history.term == 0 && resumed && !resumed->has_optimizer &&
      resumed->position.step != script.last_step) {
    run.findings.take({protocol::Finding::Effect::Difference, "new_optimizer",
                       "the result of a completed script has no optimizer state, so any further "
                       "steps begin with a new optimizer"});
  }
}

bool Training::receive(WorkerId member, const protocol::Message& message, const Payload& payload) {
  const auto dispatch = [&]<typename Message>(const Message& what) {
    AllReduce& all_reduce = rounds_.all_reduce();
    if constexpr (requires { all_reduce.take(member, what, payload); }) {
      return all_reduce.take(member, what, payload);
    } else if constexpr (requires { all_reduce.take(member, what); }) {
      all_reduce.take(member, what);
    } else if constexpr (requires { replication_.transfers.take(member, what); }) {
      replication_.transfers.take(member, what);
    } else if constexpr (std::same_as<Message, protocol::ReplicaOffer>) {
      return replication_.snapshots.take(member, what);
    } else if constexpr (std::same_as<Message, protocol::Chunk>) {
      return take(member, what, payload);
    } else if constexpr (std::same_as<Message, protocol::Report> ||
                         std::same_as<Message, protocol::Goodbye>) {
      take(member, what);
    } else if constexpr (std::same_as<Message, protocol::SharedEvaluation>) {
      relay_evaluation(member, payload);
    } else if constexpr (std::same_as<Message, protocol::Begun>) {
      rounds_.take(member, what);
    } else if constexpr (requires { scheduler_.take(member, what); }) {
      scheduler_.take(member, what);
    }
    return true;
  };
  return std::visit(dispatch, message);
}

// Only synchronous steps leave equal weights. Only a trusted machine may contribute to the metrics,
// or get the outputs for another machine's samples.
void Training::relay_evaluation(WorkerId from, const Payload& payload) {
  const WorkerId main = run_.roster.main();
  const auto takes_part = [&](WorkerId id) {
    const Member* const member = run_.roster.find(id);
    if (member == nullptr || member->health != Health::Healthy || member->is_quarantined)
      return false;
    // The other scripts end before the evaluation that follows the last step.
    const bool has_trained = job_.plan.shares.contains(id) || member->has_ended();
    return run_.machines.is_trusted(id) && (id == main || has_trained);
  };
  if (!exchanges_gradients(job_.plan.mode) || !takes_part(from) ||
      size_of(payload) > protocol::kMaxEvaluationBytes)
    return;
  for (const WorkerId to : from == main ? run_.roster.present() : std::vector{main}) {
    if (to != from && takes_part(to))
      run_.out.send(worker_node(to), protocol::SharedEvaluation{}, payload);
  }
}

bool Training::take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload) {
  const Snapshots::Taken taken = replication_.snapshots.take(worker, chunk, payload);
  if (taken.finite) return taken.fits;
  repairs_.discard_replica(worker, taken.finite.error());
  rounds_.drain();
  if (run_.progress.failure()) wind_down(StopMode::Cancel);
  return taken.fits;
}

// A report reaches the parts in this order:
//   1. the SpeedupEstimator, because it needs the difference from the worker's last report;
//   2. the roster, from which all later parts read the worker's state;
//   3. the parts that only take notes, in any order;
//   4. the rounds. If the main script has ended, they are cancelled before one of them can finish.
//      A worker that has ended is dropped only after its last round has counted;
//   5. the run's position. Without open rounds the barrier moves it, and compares all replicas.
void Training::take(WorkerId worker, const protocol::Report& report) {
  const Roster& roster = run_.roster;
  const Member& member = roster.at(worker);
  if (worker == roster.main()) scheduler_.speedup_estimator().take(member.report, report);
  members_.take(worker, report);
  stragglers_.reported(worker);
  barrier_.take(worker, report);
  if (!member.is_available()) rounds_.drain();
  if (worker == roster.main() && roster.has_main_ended()) rounds_.main_ends();
  rounds_.take(worker, report);
  if (report.has_ended) rounds_.drop(worker);
  if (!job_.plan.shares.contains(worker) || rounds_.is_empty()) return;
  if (report.epoch > run_.progress.loop().epoch) rounds_.drain();
  if (count_of(report.position.trained) / job_.script.global_batch <= run_.progress.batches())
    return;
  run_.move_to(report.position);
  rounds_.count_backlog(report.position);
  for (const auto& [id, other] : roster.all()) {
    if (id != roster.main() && other.has_ended()) rounds_.drain();  // The barrier lets it go.
  }
}

void Training::take(WorkerId worker, const protocol::Goodbye&) {
  run_.out.log(core::Level::Info, cat("worker ", worker, " leaves"));
  members_.mark_leaving(worker);
  rounds_.drain();
  if (job_.plan.shares.contains(worker)) rounds_.worker_leaves();
}

void Training::wind_down(StopMode stop_mode) {
  if (stop_mode_ >= stop_mode) return;
  if (stop_mode_ == StopMode::Flush && !rounds_.is_empty()) rounds_.lose_work();
  stop_mode_ = stop_mode;
  if (stop_mode == StopMode::Flush) rounds_.flush();
  if (stop_mode == StopMode::Cancel) rounds_.cancel();
}

// A main script that has started again may end before it has got the run's replica.
void Training::note_early_end() {
  const Member& main = run_.roster.at(run_.roster.main());
  const std::uint64_t step = main.report->position.step;
  if (step >= run_.progress.step()) return;
  if (main.has_left_loop() && main.told->run_epoch > main.told->epoch && !ends().is_complete) {
    run_.progress.fail(
        "the main script has ended while it passed through epochs that were trained already, in "
        "which it sees old weights. Loop over paceline.epochs(n), and go on with --resume");
  }
  if (merges(job_.plan.mode)) return;
  run_.findings.take({protocol::Finding::Effect::Difference, "early_end",
                      cat("the main script has ended with the weights of step ", step,
                          ", and the run's checkpoint has those of step ", run_.progress.step())});
}

void Training::tick() {
  rounds_.all_reduce().tick();
  scheduler_.renew_trials();
}

// The order matters:
//
//   1. Rounds close, because the journal must have a step before a straggler can replay it.
//   2. Stragglers catch up, so that the barrier can count those that have arrived.
//   3. If no round is open, the barrier runs, and may open one.
//   4. The scheduler assigns further rounds in advance.
//
// Going on without a straggler may end a round, so all four then run again.
void Training::advance() {
  do {
    close_rounds();
    // The run ends with the main script, so the others must not make a step without it.
    if (stop_mode_ || run_.roster.has_main_ended()) return;
    members_.advance();
    if (rounds_.is_empty()) barrier_.advance();
    if (!rounds_.is_empty()) scheduler_.continue_rounds(barrier_.sync_step());
    checkpoint_if_due();
  } while (run_.options.takes_over && mark_stragglers_late());
}

void Training::close_rounds() {
  const bool had_failed = run_.progress.failure().has_value();
  for (const ClosedRound& closed : rounds_.advance()) {
    scheduler_.learn(closed);
    const Repairs::Needs needs = repairs_.take(closed, scheduler_.audits().explains_drift());
    if (closed.comparison.corrupt) rounds_.drop(*closed.comparison.corrupt);
    if (needs.audit_ruling) scheduler_.take_stray_update();
    if (needs.rule) scheduler_.take(run_.roster.main(), *needs.rule);
    if (needs.barrier) rounds_.drain();
    if (closed.is_audit) scheduler_.review_audit();
  }
  if (!had_failed && run_.progress.failure()) {
    rounds_.lose_work();
    wind_down(StopMode::Cancel);
  }
  for (const WorkerId id : members_.apply_guard())
    scheduler_.expel(id, core::FailureCause::Outlier, {0, "its gradients were corrupt repeatedly"});
  scheduler_.remove_dropped();
}

// Goes on without the workers whose deadline has passed (membership/stragglers.h), unless the
// script or the user forbids that. Returns true if a worker has become late.
bool Training::mark_stragglers_late() {
  std::optional<Wait> wait = rounds_.is_empty() ? barrier_.wait() : rounds_.wait();
  if (wait && wait->awaited.contains(run_.roster.main())) wait.reset();  // It runs each step.
  if (!stragglers_.is_overdue(wait)) return false;
  if (wait->ready.empty() || !run_.findings.allow_taking_over()) return false;
  rounds_.lose_work();
  stragglers_.begin_stall(*wait);
  for (const WorkerId worker : wait->awaited) members_.mark_late(worker);
  for (const WorkerId worker : wait->awaited) {
    rounds_.rules().mark_late(worker);
    replication_.snapshots.forget(worker);
  }
  return true;
}

void Training::checkpoint_if_due() {
  Snapshots& snapshots = replication_.snapshots;
  if (!run_.progress.has_begun() || snapshots.is_fetching()) return;
  if (snapshots.is_due(run_.progress.step())) {
    snapshots.want_checkpoint();
    if (job_.plan.shares.empty()) return snapshots.write_if_wanted();
    const std::optional<BestReplica> best = find_best_replica(run_.roster, job_.plan, std::nullopt);
    const auto source = best ? find_prompt_source(run_.roster, *best).worker : std::nullopt;
    const bool has_time = source && run_.roster.at(*source).has_ended();
    return snapshots.fetch(has_time ? *source : replication_.transfers.nearest());
  }
  if (!rounds_.is_empty() && !snapshots.is_near_end(run_.progress.step()))
    replication_.transfers.renew();
}

}  // namespace paceline::lockstep
