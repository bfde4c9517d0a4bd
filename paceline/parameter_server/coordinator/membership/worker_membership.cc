#include "paceline/parameter_server/coordinator/membership/worker_membership.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/memory_limit.h"
#include "paceline/core/verdict.h"

namespace paceline::parameter_server {
namespace {

constexpr const char* kBadGradients =
    "it kept sending corrupt gradients; check the GPU and the memory of its machine";
constexpr const char* kUnreadable =
    "its messages cannot be read; install the same build of Paceline on all machines";

}  // namespace

// ---- joining ----

void WorkerMembership::take(WorkerId worker, const protocol::Join& join) {
  if (join.process_id == 0 || stages_.shutdown())
    return;  // The worker learns of the end when the model is saved.
  if (training() && training()->quarantine().is_removed(worker)) {
    return run_.admission.refuse(worker_node(worker), kBadGradients);
  }
  if (run_.roster.is_remote(worker) && run_.detector.cannot_talk(worker)) {
    return run_.admission.refuse(worker_node(worker), kUnreadable);
  }
  if (stages_.restore()) {
    stages_.recovery()->defer(worker, join);
    stages_.restore()->take(worker, join);
    return stages_.try_start();
  }
  if (stages_.startup() && stages_.startup()->defers(worker))
    return stages_.recovery()->defer(worker, join);
  if (!run_.roster.has_model()) {
    if (const Status usable =
            stages_.startup() ? stages_.startup()->check_initial_model(join) : Status{};
        !usable)
      return stages_.finish({exit_code_of(usable.error()), to_string(usable.error())});
    const std::uint64_t limit = run_.roster.max_shards(join);
    run_.stats.model.max_shards = limit;
    if (0 < limit && limit < run_.options.servers) {
      return stages_.finish(
          {.why = cat("the model is too small for ", run_.options.servers, " servers"),
           .successor = core::Successor::Generation});
    }
  }
  if (!training() && run_.roster.has_model() && run_.data_set.is_sole_holder(worker)) {
    // The training cannot begin without this script, so a refusal would only make the others wait.
    if (const Status fits = run_.roster.fits(worker_node(worker), join); !fits)
      return stages_.finish({ExitCode::Failed, to_string(fits.error())});
  }
  const std::optional<Admission::Admitted> admitted = run_.admission.admit(worker, join);
  if (!admitted) return;
  if (admitted->replaces) {
    run_.failures.note(core::failure_of(worker_node(worker), core::FailureCause::Connection,
                                        "it came back before it was missed"));
    training() ? training()->leave(worker, Departure::Lost) : stages_.startup()->left(worker);
  }
  const bool is_adopted =
      admitted->is_new && stages_.recovery() && stages_.recovery()->adopt(worker, join.in_flight);
  run_.admission.welcome(worker, *admitted, is_adopted);
  if (admitted->is_first) admit_deferred();
  if (stages_.recovery()) stages_.try_start();
}

// The workers of this host come first, because the others wait for the model that they define.
void WorkerMembership::admit_deferred() {
  if (!stages_.recovery() || stages_.restore() || stages_.is_finished()) return;
  const std::map<WorkerId, protocol::Join> deferred = stages_.recovery()->take_deferred();
  for (const bool is_remote : {false, true}) {
    for (const auto& [worker, join] : deferred) {
      if (run_.roster.is_remote(worker) == is_remote && !stages_.is_finished()) take(worker, join);
    }
  }
}

// False: that incarnation is over, and the worker is told so.
bool WorkerMembership::is_current(WorkerId worker, Incarnation incarnation) {
  if (run_.roster.is_current(worker, incarnation)) return true;
  if (incarnation != 0) {
    run_.out.send(worker_node(worker), protocol::Expelled{incarnation, "this incarnation is over"});
  }
  return false;
}

void WorkerMembership::take(WorkerId worker, const protocol::Ready& ready) {
  if (!is_current(worker, ready.incarnation) || run_.roster.is_ready(worker)) return;
  if (training() && training()->quarantine().holds_back(worker)) {
    held_back_[worker] = ready.incarnation;
    return;
  }
  run_.roster.ready(worker);
  audits_.greet(worker);
  run_.relay.greet(worker);
  if (training()) return training()->join(worker);
  if (stages_.recovery()) stages_.recovery()->stop_awaiting(worker);
  stages_.try_start();
}

void WorkerMembership::take(WorkerId worker, const protocol::Ask& ask) {
  if (!is_current(worker, ask.incarnation)) return;
  // Only a worker that is ready asks, so its Ready was lost.
  if (!run_.roster.is_ready(worker)) return take(worker, protocol::Ready{ask.incarnation});
  if (training()) training()->take(worker, ask);
}

void WorkerMembership::take(WorkerId worker, const protocol::StepFacts& facts) {
  const Status agrees = run_.data_set.check(facts);
  if (agrees) return;
  if (run_.data_set.is_sole_holder(worker))
    return stages_.finish({ExitCode::Failed, to_string(agrees.error())});
  run_.admission.refuse(worker_node(worker), to_string(agrees.error()));
}

// A main worker that has trained whole batches so far can go on with them.
void WorkerMembership::take(WorkerId worker, const protocol::Audited& audited) {
  if (!run_.roster.is_in(worker)) return;
  const Status can_divide = audits_.take(worker, audited);
  if (can_divide) return;
  const std::string why = to_string(can_divide.error());
  const bool is_newcomer = training() && !run_.roster.is_ready(worker);
  if (is_newcomer || !run_.roster.machines().is_trusted(worker))
    return run_.admission.refuse(worker_node(worker), why);
  if (training()) core::add_reason(run_.stats.pushes.differences, {"sliced_loss", why});
  stages_.end({ExitCode::Failed, why});
}

// ---- leaving ----

void WorkerMembership::take(WorkerId worker, const protocol::Goodbye& goodbye) {
  run_.out.log(core::Level::Info, cat("worker ", worker, " leaves"));
  if (!training() || !training()->awaits_last_push(worker, goodbye)) remove(worker, std::nullopt);
}

void WorkerMembership::take(WorkerId worker, const protocol::Pong& pong) {
  if (stages_.restore()) stages_.restore()->take(worker, pong);
  if (!run_.roster.is_in(worker)) return;
  if (auto failure = hangs_.take(worker, pong.activity)) remove(worker, std::move(failure));
}

void WorkerMembership::disconnected(WorkerId worker, const core::PeerDown& down) {
  if (stages_.recovery()) stages_.recovery()->forget_deferred(worker);
  if (is_leaving(worker)) return;
  remove(worker, core::failure_of(down.node, core::FailureCause::Connection, down.why));
  if (!down.refused || !run_.detector.refused_again(worker)) return;
  // The worker would be sent the same message for ever. One of another host is refused instead.
  if (run_.roster.is_remote(worker)) return;
  stages_.end(
      {ExitCode::Failed, cat(to_string(down.node), " cannot read what it is sent: ", down.why)});
}

void WorkerMembership::died(WorkerId worker, const core::ProcessDied& died) {
  const core::Failure failure = core::failure_of(died);
  core::lower_memory_limit(run_.stats, run_.out, died);
  if (!died.returns) run_.roster.ended(worker);
  if (!died.returns && stages_.startup()) stages_.startup()->quorum().ended(worker);
  run_.data_set.forget(worker);
  if (stages_.restore()) stages_.restore()->forget(worker);
  if (stages_.recovery()) stages_.recovery()->stop_awaiting(worker);
  if (is_leaving(worker)) {
    remove(worker, std::nullopt);
  } else if (run_.roster.is_in(worker)) {
    remove(worker, failure);
  } else if (died.signal != 0 || died.exit_code != 0) {
    run_.failures.explain(failure);
  }
  last_death_ = failure;
  stages_.try_start();
  end_if_no_worker_is_left();
}

// A run that restores its model first finishes that, so that it can save the model.
void WorkerMembership::end_if_no_worker_is_left() {
  if (!last_death_ || stages_.restore()) return;
  // A leader without workers of its own has got the servers from a machine that may come back.
  const auto is_idle_leader = [](const core::Machine& each) {
    return each.is_local && each.workers == 0;
  };
  const bool may_wait = training()
                            ? run_.roster.machines().may_regain_workers()
                            : run_.options.history.restores &&
                                  std::ranges::any_of(run_.roster.machines().all(), is_idle_leader);
  if (!run_.roster.all_ended() || may_wait) return;
  // A leader that leaves has no workers either, and a worker of another host may be restarting.
  const auto lives = [&](WorkerId id) { return !run_.roster.has_ended(id); };
  if (run_.options.history.restores &&
      std::ranges::any_of(run_.roster.machines().present_workers(), lives))
    return;
  const core::Failure* const known = run_.failures.last_of_a_worker();
  const core::Failure& named = known != nullptr ? *known : *last_death_;
  stages_.end({run_.failures.exit_code(),
               cat("no worker is left; ", to_string(named.node), ": ", named.text)});
}

void WorkerMembership::on(const core::MachinesChanged& changed) {
  const core::Machines::Change change = run_.roster.update(changed.machines);
  run_.metrics.resize(run_.roster.slots());
  if (training()) training()->resize(run_.roster.slots());
  if (stages_.startup()) stages_.startup()->machines_changed(change);
  run_.roster.settle({.gone = change.gone});  // The run must not begin to wait for one of them.
  for (const WorkerId worker : change.gone) {
    const NodeId node = worker_node(worker);
    held_back_.erase(worker);
    run_.data_set.forget(worker);
    if (stages_.restore()) stages_.restore()->forget(worker);
    if (is_leaving(worker)) remove(worker, std::nullopt);
    remove(worker,
           core::failure_of(node, core::FailureCause::Connection, "the run has lost its machine"));
    run_.roster.disconnected(node, run_.out.now());
    run_.out.emit(core::Disconnect{node});
  }
  run_.roster.settle({.come = change.come});
  for (const WorkerId worker : change.fresh) {
    run_.detector.forgive(worker);
    run_.stats.workers[worker.value].limit = 0;
    if (training()) training()->quarantine().forget(worker);
  }
  stages_.try_start();
}

void WorkerMembership::remove(WorkerId worker, std::optional<core::Failure> failure) {
  if (!run_.roster.leave(worker, run_.out.now())) return;
  if (failure) run_.failures.note(*failure);
  if (training()) return training()->leave(worker, failure ? Departure::Lost : Departure::Orderly);
  stages_.startup()->left(worker);
  run_.admission.welcome_initialiser();
  stages_.try_start();
}

void WorkerMembership::remove_silent() {
  const auto [workers, limit] = run_.detector.silent_workers([&](std::span<const WorkerId> silent) {
    return training() && training()->waits_for(silent);
  });
  for (const WorkerId worker : workers) {
    if (is_leaving(worker)) continue;  // Training will dismiss it.
    remove(worker, core::failure_of(worker_node(worker), core::FailureCause::Silence,
                                    cat("was silent for ", seconds_text(limit))));
    run_.out.emit(core::Disconnect{worker_node(worker)});
  }
}

// This loops, because a worker that leaves or joins may complete an update. That update may expel
// or free another worker.
void WorkerMembership::follow_quarantine() {
  if (stages_.is_finished() || !training()) return;
  Quarantine& quarantine = training()->quarantine();
  while (!training()->ending()) {
    const auto is_free = [&](const auto& each) { return !quarantine.holds_back(each.first); };
    if (const std::vector<WorkerId> expelled = quarantine.take_expelled(); !expelled.empty()) {
      for (const WorkerId worker : expelled) expel(worker);
    } else if (const auto free = std::ranges::find_if(held_back_, is_free);
               free != held_back_.end()) {
      const auto entry = held_back_.extract(free);
      take(entry.key(), protocol::Ready{entry.mapped()});
    } else {
      return;
    }
  }
}

// A worker that is removed for good learns that when it joins again.
void WorkerMembership::expel(WorkerId worker) {
  if (!run_.roster.is_in(worker)) return;
  run_.out.send(worker_node(worker),
                protocol::Expelled{run_.roster.incarnation(worker), "its push was left out", true});
  held_back_.erase(worker);
  if (training()->quarantine().is_removed(worker)) {
    run_.failures.note(
        core::failure_of(worker_node(worker), core::FailureCause::Outlier, kBadGradients));
  }
  remove(worker, std::nullopt);
}

}  // namespace paceline::parameter_server
