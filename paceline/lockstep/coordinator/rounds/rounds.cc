#include "paceline/lockstep/coordinator/rounds/rounds.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/check.h"
#include "paceline/base/finite.h"
#include "paceline/lockstep/step_flags.h"

namespace paceline::lockstep {

// ---- assigning ----

void Rounds::begin_at(const protocol::Position& position) {
  PACELINE_CHECK(is_empty(), "a barrier has no open round");
  rules_ = make_rules(parts_.job.plan.mode, parts_);
  traits_ = rules_->traits();
  parts_.assigner.begin_at(position, run_.progress.loop().epoch);
  run_.metrics.set_local_steps(1);
  is_draining_ = false;
}

bool Rounds::has_room() const {
  return !is_draining_ && !is_empty() && open_.all.size() < OpenRounds::kMaxOpen &&
         open_.all.front().assign.round > aborted_ && rules_->has_room();
}

void Rounds::assign(std::uint64_t until, std::span<const Candidate> workers,
                    std::optional<AuditStep> audit) {
  const Plan& plan = parts_.job.plan;
  PACELINE_CHECK(is_empty() || open_.all.back().assign.mode == plan.mode, "rounds have one mode");
  Round round{.assign = {.round = run_.progress.next_round(),
                         .mode = plan.mode,
                         .encoding = plan.encoding,
                         .rule = run_.progress.rule()},
              .audit = std::move(audit),
              .assigned = run_.out.now()};
  // With a limit of 0 the workers only measure their gradients. A lone worker measures nothing.
  if (run_.roster.all().size() > 1) round.assign.limit = run_.guard.limit();
  round.assign.overflow.is_allowed = !run_.guard.suspect() && run_.guard.has_seen_overflow();
  for (const auto& [worker, share] : plan.shares) {
    round.shares[worker] = {.began = run_.out.now()};
    round.assign.overflow.has_scaler |= run_.roster.at(worker).script.scales_loss;
  }
  parts_.all_reduce.route(round, workers, parts_.replication.replay.needs_means());
  if (traits_.has_unsent_steps) run_.findings.note_merge();
  rules_->prepare(round);
  parts_.assigner.split_batches(round, until);
  send(round);
  open_.all.push_back(std::move(round));
}

void Rounds::send(Round& round) {
  for (const auto& [worker, share] : round.shares) {
    for (const protocol::Part& part : share.parts) add(round.assign.covers, part.range);
  }
  for (auto& [worker, share] : round.shares) {
    protocol::Assign own = round.assign;
    own.forwards_means = is_spread(own.route) && worker == round.forwarder;
    own.parts = share.parts;
    if (round.audit) own.audit = round.audit->orders[worker];
    // A sparse message also carries changes of earlier steps, which need their usual weight.
    if (round.audit && own.encoding.compression == Compression::Sparse)
      own.merge_weight = parts_.job.plan.shares.at(worker);
    own.overflow.is_allowed |= !run_.guard.suspect() && run_.roster.at(worker).script.scales_loss;
    members_.assign(worker, std::move(own));
  }
}

void Rounds::drop(WorkerId worker) {
  parts_.all_reduce.forget(worker);
  open_.drop(worker, 0);
}

std::optional<Wait> Rounds::wait() const {
  for (const Round& round : open_.all) {
    if (!round.exchange.vectors.empty()) return rules_->wait_in(round);
  }
  // No exchange is open, so only workers that have no round left are waiting.
  Wait wait;
  for (const Round& round : open_.all) {
    wait.place = {round.assign.round};
    if (round.count(Round::State::Working) == 0) continue;
    if (round.committed == 0) return std::nullopt;
    wait.ready.clear();
    for (const auto& [worker, share] : round.shares) {
      if (share.state == Round::State::Working) wait.awaited.insert(worker);
      if (share.state == Round::State::Finished && run_.roster.find(worker)) wait.ready[worker] = 0;
    }
  }
  return wait;
}

// ---- early ends ----

void Rounds::flush() {
  if (traits_.is_one_step || is_empty()) return;
  open_.all.back().tell_all(run_.out, protocol::Flush{open_.all.back().assign.round});
}

// Workers that merge complete their rounds, because they do not need the one that leaves.
void Rounds::worker_leaves() {
  if (!traits_.has_unsent_steps) flush();
}

// The others must not make a step without the main script.
void Rounds::main_ends() {
  if (traits_.is_one_step) cancel();
}

void Rounds::lose_work() {
  if (traits_.has_unsent_steps) run_.findings.note_lost_change();
}

// The worker's script has skipped an update that the others have made. Its position looks like
// theirs, so this marks its weights as drifted, and the next barrier replaces them.
void Rounds::drop_skipper(WorkerId worker, Round& round) {
  members_.worsen(worker, Health::Drifted);
  round.shares[worker].evidence = {};
  open_.drop(worker, round.assign.round + 1);
}

// ---- reports ----

// While a merge is in flight, a replica lacks samples that the others have trained.
void Rounds::count_backlog(const protocol::Position& position) {
  if (!traits_.has_unsent_steps) run_.progress.count_backlog(position);
}

void Rounds::take(WorkerId worker, const protocol::Begun& begun) {
  parts_.all_reduce.begins_round(worker, begun.round);
  Round* const round = open_.find(worker, {begun.round});
  if (round == nullptr) return;
  round->shares[worker].has_begun = true;
  round->shares[worker].began = run_.out.now();
}

void Rounds::take(WorkerId worker, const protocol::Report& report) {
  // Its script has skipped a step that the others make again.
  if (aborted_ > 0 && round_of(report.position.weights) == aborted_)
    members_.worsen(worker, Health::Corrupt);
  for (Round& round : open_.all) {
    const std::uint64_t number = round.assign.round;
    if (!round.is_working(worker) || number > report.released) continue;
    if (number > report.finished && report.refused_norm) {
      if (!run_.guard.suspect()) quarantine_suspect(worker, round);
      run_.guard.refused(worker, *report.refused_norm);
    }
    if (number > report.finished) return open_.drop(worker, number);
    round.retire(worker, Round::State::Finished);
    if (number == report.finished) finish(worker, round, report);
  }
}

void Rounds::finish(WorkerId worker, Round& round, const protocol::Report& report) {
  Round::Share& share = round.shares[worker];
  share.exchange_nanoseconds = report.exchange_nanoseconds;
  share.seconds = to_seconds(core::duration_of(report.round_nanoseconds));
  share.is_timed = report.step_nanoseconds > 0;
  round.has_new_sizes |= run_.step_times.is_new_size(worker, report.positions);
  share.evidence = {report.norm, report.sample};
  round.trained = report.position.trained;
  const std::uint64_t expected = common_id(round.assign.round, round.committed);
  if (traits_.is_one_step && report.position.weights != expected) drop_skipper(worker, round);
  const std::uint64_t steps = rules_->finished(worker, round, report);
  // The overhead of an audit's step includes its passes.
  run_.step_times.observe(worker, report, steps,
                          round.audit ? Traffic::Nothing : traffic_of(round.assign.mode),
                          parts_.job.script.global_batch);
  const double seconds = share.is_timed ? step_seconds_of(report) : share.seconds;
  run_.metrics.count_round(worker, steps, seconds, share.parts);
}

// ---- from the vectors to the Commit ----

std::vector<ClosedRound> Rounds::advance() {
  for (Round& round : open_.all) {
    if (!round.exchange.vectors.empty()) advance_exchange(round);
  }
  std::vector<ClosedRound> closed;
  while (!is_empty() && open_.all.front().count(Round::State::Working) == 0) {
    closed.push_back(close(open_.all.front()));
    open_.all.pop_front();
  }
  return closed;
}

void Rounds::advance_exchange(Round& round) {
  check_norms(round);
  if (parts_.all_reduce.is_under_way(round) && rules_->must_abort(round)) return abort(round);
  const std::optional<double> weight = parts_.all_reduce.advance(round);
  if (!weight) return;
  if (!round.measures_mean || admits_merge(round)) commit(round, *weight);
}

// Asks the MergeGuard before the Commit, while no worker has changed its base yet. A refused merge
// can therefore be repeated. The new attempt runs without error feedback, which may be the cause.
bool Rounds::admits_merge(Round& round) {
  using Decision = MergeGuard::Decision;
  float largest = 0;
  for (const auto& [worker, vector] : round.exchange.vectors)
    largest = std::max(largest, vector.offer.largest_change);
  const Decision decision = merge_guard_.judge(round.assign, largest, round.exchange.largest_mean);
  if (decision == Decision::Repeat) parts_.all_reduce.repeat(round, "a merge was too large");
  if (decision == Decision::Stop) run_.progress.fail(*merge_guard_.failure());
  return decision == Decision::Commit;
}

void Rounds::check_norms(Round& round) {
  using enum core::GradientGuard::Measure;
  const core::GradientGuard::Measure measure = traits_.has_unsent_steps ? Change : Gradient;
  const auto pushes = parts_.all_reduce.unchecked(round);
  if (pushes.empty()) return;
  if (round.shares.size() == 1) {
    // A lone worker refuses a gradient above its limit by itself, so the guard must not learn that
    // norm as usual. Nor may it learn from a broadcast, whose change covers any number of steps.
    const bool is_refused = round.assign.limit > 0.0 && pushes.front().norm > *round.assign.limit;
    if (!is_refused && round.assign.steps > 0) run_.guard.learn(measure, pushes);
  } else if (const std::optional<WorkerId> outlier = run_.guard.check(measure, pushes)) {
    quarantine_suspect(*outlier, round);
    round.shares[*outlier].is_outlier = true;
    if (traits_.has_unsent_steps) members_.worsen(*outlier, Health::Corrupt);
    open_.drop(*outlier, round.assign.round);
  }
  parts_.all_reduce.accept(round, pushes);
}

void Rounds::quarantine_suspect(WorkerId worker, const Round& round) {
  const Ranges& covers = round.assign.covers;
  outlier_end_ = covers.empty() ? 0 : covers.back().begin + covers.back().count;
  members_.quarantine(worker);
}

// A script that ends its step without a gradient has skipped its samples on purpose.
void Rounds::commit(Round& round, double weight) {
  const Time now = run_.out.now();
  const Round::Exchange exchange = std::exchange(round.exchange, {});
  protocol::Commit message{.exchange = {round.assign.round, round.committed++}, .weight = weight};
  message.spread_nanoseconds =
      static_cast<std::uint64_t>((now - exchange.offered.value_or(now)).count());
  for (auto& [worker, share] : round.shares) {
    share.began = now;
    if (share.state == Round::State::Finished) {
      drop_skipper(worker, round);
      continue;
    }
    const auto vector = exchange.vectors.find(worker);
    std::uint64_t steps = vector == exchange.vectors.end() ? 0 : 1;
    if (steps > 0 && traits_.has_unsent_steps) steps = vector->second.offer.steps;
    for (const protocol::Part& part : share.parts) {
      if (part.step >= round.assign.step + steps) add(message.missing, part.range);
    }
  }
  // A worker has skipped this exchange on purpose. An empty range marks the step as inexact, but
  // puts no samples into the backlog.
  if (round.count(Round::State::Finished) > 0) message.missing.emplace_back();
  std::vector<WeightedFlags> inputs;
  for (const auto& [worker, vector] : exchange.vectors) {
    if (vector.offer.is_final) ++message.final_count;
    inputs.push_back({vector.offer.flags, vector.offer.weight});
  }
  message.reduced_flags = reduce_flags(inputs);
  run_.metrics.count_commit(round.count(Round::State::Working));
  for (const auto& [worker, share] : round.shares) {
    if (share.state != Round::State::Working && share.state != Round::State::Late) continue;
    protocol::Commit own = message;
    // The final merge of some workers ends the next round early, but the main loop skips no step.
    if (worker == run_.roster.main() && own.final_count < inputs.size()) own.final_count = 0;
    run_.out.send(worker_node(worker), std::move(own));
  }
  rules_->committed(round, exchange, message);
}

// The workers stay in the plan, and the barrier assigns the step again.
void Rounds::abort(Round& first) {
  run_.progress.count_repeat();
  aborted_ = first.assign.round;
  first.tell_all(run_.out, protocol::Abandon{aborted_});
  for (Round& round : open_.all) {
    if (round.assign.round < aborted_) continue;
    round.exchange = {};
    for (auto& [worker, share] : round.shares) share.state = Round::State::Dropped;
    parts_.all_reduce.abort(round);
  }
}

ClosedRound Rounds::close(Round& round) {
  ClosedRound closed{.mode = round.assign.mode, .encoding = round.assign.encoding};
  closed.is_audit = round.audit.has_value();
  if (round.audit && round.audit->shares.size() == 1)
    closed.reference = round.audit->shares.begin()->first;
  const Time now = run_.out.now();
  closed.seconds = to_seconds(now - std::max(round.assigned, std::exchange(closed_at_, now)));
  closed.has_new_sizes = round.has_new_sizes;
  std::vector<core::GradientGuard::Push> gradients;
  closed.is_collective = round.assign.route.group != 0;
  for (const auto& [worker, share] : round.shares) {
    closed.is_timed &= share.is_timed;
    if (share.state != Round::State::Finished) continue;
    closed.own_seconds[worker] = share.seconds;
    std::uint64_t& positions = closed.parts[worker];
    for (const protocol::Part& part : share.parts) positions += part.range.count;
    gradients.push_back({worker, share.evidence.norm});
    closed.is_finite &= std::isfinite(share.evidence.norm) && is_finite(share.evidence.sample);
    if (round.committed == 0 || round.audit) continue;
    closed.exchange_seconds = std::min(closed.exchange_seconds.value_or(HUGE_VAL),
                                       1e-9 * static_cast<double>(share.exchange_nanoseconds));
  }
  // Without an exchange of gradients, the guard learns the usual norm only from the reports.
  if (!traits_.is_one_step) run_.guard.learn(core::GradientGuard::Measure::Gradient, gradients);
  rules_->close(round, closed);
  review(round);
  // A straggler must not wait for an exchange that nobody has made.
  if (round.trained.empty() || round.committed == 0)
    round.tell_all(run_.out, protocol::Abandon{round.assign.round});
  return closed;
}

// With local steps, a worker may have trained the outlier's positions in a later round already. The
// guard learns that norm only when the later round closes, so the outlier stays open until then.
void Rounds::review(const Round& closed) {
  if (!run_.guard.suspect() || !gaps(closed.trained, outlier_end_).empty()) return;
  const auto has_evidence = [&](const Round& round) {
    const Ranges& covers = round.assign.covers;
    return &round != &closed && !covers.empty() && covers.front().begin < outlier_end_;
  };
  if (std::ranges::none_of(open_.all, has_evidence)) run_.guard.resolve_outlier();
}

}  // namespace paceline::lockstep
