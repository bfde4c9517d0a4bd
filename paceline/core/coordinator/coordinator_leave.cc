#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"

// Who leaves, and what becomes of its batches.
namespace paceline::core {

void Coordinator::leave(WorkerId worker, std::optional<Failure> failure, bool for_good) {
  if (!roster_.leave(worker)) return;
  if (failure) note_failure(*failure);
  if (roster_.count() == 0) nobody_since_ = now_;
  depart(worker, for_good, failure.has_value());
  choose_if_rehearsed();
  if (state_ != State::Starting) return;
  if (const auto initialiser = roster_.choose_initialiser()) welcome(worker_node(*initialiser));
  start_if_ready();
}

// Takes a worker out of the policy, and its lease back. A complete push stays. died: perhaps in the
// middle of a batch.
void Coordinator::depart(WorkerId id, bool for_good, bool died) {
  WorkerState& worker = workers_[id.value];
  const bool has_begun = !std::exchange(worker.leaves_since, std::nullopt);  // its next step
  if (worker.place == Place::Away) return;  // it came back, but not as far as into the policy
  const Place place = std::exchange(worker.place, Place::Out);
  if (place == Place::Drained) --drained_;
  worker.waits_since.reset();
  stats_.workers[id.value].state = WorkerStats::State::Out;
  if (roster_.count() > 0) losses_.forget(id);
  if (is_taking_over()) end_kept_life(id);
  if (state_ != State::Training) return;
  protocol::Decide decide;
  const std::uint64_t leased = ledger_.leased_count();
  const std::uint64_t has = sample_count(id);
  const bool is_in_a_batch = died && (place == Place::Released || worker.next);
  const std::uint64_t begun = std::min(has, worker.used + (is_in_a_batch ? batch_size_of(id) : 0));
  if (std::exchange(worker.goes_on, false) || place == Place::Released) {
    if (!code_ && has_begun) ++stats_.leases_lost;
    drop({id, worker.lease.incarnation, worker.lease.step}, decide);
  }
  const bool had_samples = take_back_samples(id);
  if (had_samples && place != Place::Released) {  // of a step that it began in the background
    decide.drop.push_back({id, worker.lease.incarnation, worker.lease.step + 1});
  }
  if (has_begun) stats_.again.worker += leased - ledger_.leased_count() - (has - begun);
  issue(std::move(decide));
  const bool keeps_place = !for_good && policy_->keeps_places();
  if (place == Place::Released || place == Place::Held) {
    if (keeps_place) {
      worker.place = Place::Away;
      worker.since = now_;
      ++away_;
    } else {
      ledger_.begin_superstep();
    }
    feed(sync::Left{id, keeps_place});
  }
  recall_drained();
}

// A lost worker did not come back in time: its place goes.
void Coordinator::give_up(WorkerId id) {
  workers_[id.value].place = Place::Out;
  --away_;
  ledger_.begin_superstep();
  feed(sync::Left{id});
  recall_drained();
}

void Coordinator::note_failure(Failure failure) {
  if (state_ == State::Done) return;
  failure.at = since_start();
  if (failure.node.role == Role::Worker) failure.at_step = stats_.workers[failure.node.index].steps;
  // The launcher tells the user of processes that end, but does not see those of other hosts.
  const bool is_far = is_worker(failure.node) && roster_.is_far(WorkerId{failure.node.index});
  const bool is_news =
      is_far || failure.cause == FailureCause::Silence || failure.cause == FailureCause::Late;
  log(is_news ? Level::Warning : Level::Info,
      cat(to_string(failure.node), " is out: ", failure.text));
  stats_.failures.push_back(std::move(failure));
}

// A process that is out already has ended: what was noted then (a broken link, its last words) and
// how it ended are one failure.
void Coordinator::explain_failure(Failure failure) {
  const auto known = std::find_if(stats_.failures.rbegin(), stats_.failures.rend(),
                                  [&](const Failure& other) { return other.node == failure.node; });
  if (known == stats_.failures.rend() || known->cause == FailureCause::Signal ||
      known->cause == FailureCause::Exit) {
    return note_failure(std::move(failure));
  }
  known->cause = failure.cause;
  known->signal = failure.signal;
  known->exit_code = failure.exit_code;
  const bool says_more = failure.text.find(known->text) == std::string::npos;
  known->text = says_more ? cat(failure.text, " (", known->text, ")") : failure.text;
}

// returns: it may come back, and the last evaluation is asked for again then.
void Coordinator::evaluator_left(Failure failure, bool returns) {
  roster_.evaluator().in = false;
  evaluator_gone_ = !returns;
  evaluations_.forget();
  if (state_ == State::Measuring) ending_since_ = now_;
  note_failure(std::move(failure));
  finish_if_measured();
}

ExitCode Coordinator::exit_code_of_failures() const {
  for (const Failure& failure : stats_.failures) {
    for (const ExitCode code : {ExitCode::BadData, ExitCode::Refused}) {
      if (failure.exit_code == to_int(code)) return code;
    }
  }
  return ExitCode::Failed;
}

// Once the last model is collected, it needs no server any more. Only nobody can evaluate it.
void Coordinator::end_without_server(const std::string& why) {
  if (state_ != State::Measuring) return end(ExitCode::Failed, why);
  evaluator_gone_ = true;
  roster_.evaluator().in = false;
  finish_if_measured();
}

// last: what brought us here; not among the failures if that worker left in order.
void Coordinator::end_if_nobody_is_left(const Failure& last) {
  if (state_ > State::Training || last_merge_until_ || !roster_.all_ended()) return;
  const auto known =
      std::find_if(stats_.failures.rbegin(), stats_.failures.rend(),
                   [](const Failure& failure) { return failure.node.role == Role::Worker; });
  const Failure& named = known == stats_.failures.rend() ? last : *known;
  begin_end(exit_code_of_failures(),
            cat("no worker is left; ", to_string(named.node), ": ", named.text));
}

void Coordinator::take(NodeId from, const protocol::Failed& failed) {
  Failure failure = failure_of(from, FailureCause::Error, failed.why);
  failure.exit_code = to_int(failed.exit_code);
  if (is_worker(from)) {
    leave(WorkerId{from.index}, failure);
  } else if (from == kEvaluator) {
    evaluator_left(failure, true);
  } else if (is_server(from)) {
    note_failure(failure);
    end_without_server(cat(to_string(from), " failed: ", failed.why));
  }
}

void Coordinator::take(NodeId from, const protocol::Goodbye& goodbye) {
  if (!is_worker(from)) return;
  log(Level::Info, cat(to_string(from), " leaves"));
  WorkerState& worker = workers_[from.index];
  // The servers tell of its last push soon, and that one counts.
  const bool owes = worker.place == Place::Released && (!has_local_steps() || worker.used > 0);
  const bool is_expected = state_ == State::Training && goodbye.has_pushed && owes;
  if (is_expected) {
    worker.leaves_since = now_;
  } else {
    leave(WorkerId{from.index}, std::nullopt, true);
  }
}

}  // namespace paceline::core
