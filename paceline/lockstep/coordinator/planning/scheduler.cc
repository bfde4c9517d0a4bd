#include "paceline/lockstep/coordinator/planning/scheduler.h"

#include <algorithm>
#include <functional>
#include <numeric>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/failures.h"
#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::lockstep {
namespace {

constexpr double kMinStepsLeft = 200;
// Longest exchange of a run's first step. Two of them fit the guarantee of a short run, and the run
// then knows the time of a step.
constexpr double kMaxFirstExchange = 1.5;  // seconds

// Estimates the remaining steps. If the script does not name its last step, this assumes that a run
// that has lasted long will go on for as long again.
double steps_left(const protocol::Enroll& script, std::uint64_t step, std::uint64_t until) {
  const auto before = [&](std::uint64_t end) {
    return static_cast<double>(end - std::min(end, step));
  };
  if (script.last_step > 0) return before(script.last_step);
  return std::max(
      {script.epoch_steps > 0 ? before(until) : 0, static_cast<double>(step), kMinStepsLeft});
}

protocol::PartRule tightened(protocol::PartRule rule, const protocol::Finding& finding,
                             std::uint64_t global_batch) {
  using enum protocol::Finding::Effect;
  const std::uint64_t size = std::clamp<std::uint64_t>(finding.number, 1, global_batch);
  if (finding.effect == Multiple)
    rule.multiple = std::min(std::lcm(rule.multiple, size), global_batch);
  if (finding.effect == MinPart) rule.min_part = std::max(rule.min_part, size);
  rule.exchanges_each_batch |= finding.effect == EachBatch;
  return rule;
}

// Returns the seconds that a script has spent far beyond its usual time, as for a validation.
double extra_seconds(const Candidate& worker, const ClosedRound& closed) {
  if (!worker.time || !closed.parts.contains(worker.id)) return 0;
  const double usual = worker.time->of(closed.parts.at(worker.id));
  const double own = closed.own_seconds.at(worker.id);
  return own > kFarSlower / 2 * usual ? std::min(own, closed.seconds) - usual : 0;
}

bool lacks_main(const Plan& plan, const Roster& roster) {
  return roster.has_main() && !plan.shares.contains(roster.main());
}

bool gains_from_broadcast(const Plan& plan, const Candidate& worker) {
  return plan.shares.contains(worker.id) && worker.has_base && !worker.has_weights;
}

}  // namespace

// ---- what the run learns ----

void Scheduler::take(WorkerId, const protocol::Finding& finding) {
  const protocol::PartRule before = run_.progress.rule();
  audits_.take(finding);
  run_.findings.take(finding);
  if (finding.effect == protocol::Finding::Effect::NoMerges) planner_input_.suits_merges = false;
  if (finding.kind == kComputesInBFloat16) planner_input_.computes_in_bfloat16 = true;
  if (finding.kind == kHasWideWeights) planner_input_.has_bfloat16_weights = false;
  run_.progress.set_rule(tightened(run_.progress.rule(), finding, job_.script.global_batch));
  if (run_.progress.rule() != before) apply_rule();
}

void Scheduler::apply(const std::vector<protocol::Finding>& findings) {
  for (const protocol::Finding& finding : findings) take(run_.roster.main(), finding);
}

void Scheduler::take(WorkerId worker, const protocol::Probe& answer) {
  const double before = run_.links.of(worker).seconds_per_byte;
  const bool has_changed = run_.links.take(worker, answer, replication_.snapshots.model_bytes());
  if (run_.links.is_known(worker)) run_.metrics.set_link(worker, run_.links.of(worker));
  if (!has_changed || (plan_.shares.size() > 1 && !plan_.shares.contains(worker))) return;
  planner_input_.corrections = {};
  // A probe on a busy link may be off by a half, so only a large change ends a pause.
  if (kFarSlower * run_.links.of(worker).seconds_per_byte < before) gain_check_.forget_losses();
}

// A slow exchange does not show which link has caused it. So this lowers the estimates of all
// remote links in the plan. Later probes raise those of the healthy links again.
void Scheduler::blame_links(const Plan& plan) {
  const double slowdown = planner_input_.corrections.slowdown();
  if (slowdown == 1) return;
  for (const auto& [worker, share] : plan.shares) {
    if (run_.roster.is_remote(worker)) run_.links.slow_down(worker, slowdown);
  }
  planner_input_.corrections = {};
}

// Probes delay the exchanges. So a link in use is probed only if its estimate is in question.
void Scheduler::review_busy_links(std::span<const Candidate> workers) {
  constexpr double kProbedBytes = 64U << 10U;
  for (const Candidate& worker : workers) {
    const bool may_be_cleared = worker.link.source == Link::Source::Exchanges &&
                                workers.size() > 2 &&
                                worker.link.seconds(kProbedBytes) < plan_.step_seconds;
    if (worker.is_remote && (may_be_cleared || planner_input_.corrections.suggests_faster_links()))
      run_.links.review(worker.id, true);
  }
}

void Scheduler::review_idle_links() {
  for (const auto& [worker, member] : run_.roster.all()) {
    const bool is_idle = !plan_.shares.contains(worker) && member.state == MemberState::Current;
    if (is_idle && run_.roster.is_remote(worker) && job_.round_steps() > 0 && !rounds_.is_empty())
      run_.links.review(worker, replication_.transfers.is_sending(worker));
  }
}

void Scheduler::apply_rule() {
  planner_input_.batch = batching_of(job_.script, run_.progress.rule());
  audits_.restart();
  rounds_.drain();
}

// A script may compile each new size, and a plan takes a slower route while its group forms. Such
// steps say nothing about later ones.
void Scheduler::check_gain(const ClosedRound& closed, std::span<const Candidate> workers) {
  const auto main = std::ranges::find_if(workers, &Candidate::is_main);
  if (closed.parts.size() < 2 || !(closed.is_timed || closed.is_audit)) return;
  if (planner_input_.user.wants_all_workers() || !seconds_alone(planner_input_, workers)) return;
  if (main == workers.end() || !plan_.trains(main->id)) return;
  const GainCheck::Alone alone{Estimator(planner_input_, workers).alone,
                               run_.step_times.whole_step(main->id),
                               closed.exchange_seconds.value_or(0)};
  const bool is_typical =
      !closed.is_audit && !closed.has_new_sizes && !planner_input_.backends.is_forming;
  // The main worker would have its validations and its stalls alone too.
  const double extra = is_typical ? extra_seconds(*main, closed) : 0;
  gain_check_.record(run_.out.now(), closed.seconds - extra, is_typical, alone);
}

void Scheduler::learn(const ClosedRound& closed) {
  std::vector<Candidate> all;
  for (const WorkerId worker : run_.roster.present()) {
    if (auto found = run_.candidate(worker, planner_input_.batch)) all.push_back(std::move(*found));
  }
  check_gain(closed, all);
  speedup_estimator_.update(planner_input_, all, closed);
  const std::vector<Candidate> workers = trainers();
  if (closed.exchange_seconds && workers.size() > 1 && closed.is_collective) {
    planner_input_.corrections.observe_collective(planner_input_, workers,
                                                  *closed.exchange_seconds);
  } else if (closed.exchange_seconds && workers.size() > 1) {
    planner_input_.corrections.observe(planner_input_, workers, closed.mode, closed.encoding,
                                       *closed.exchange_seconds);
    if (merges(closed.mode)) blame_links(plan_);
    review_busy_links(workers);
  }
}

// A trial with dry runs is cheap, because they delay nobody.
void Scheduler::renew_trials() {
  review_idle_links();
  for (const auto& [worker, member] : run_.roster.all()) {
    const bool is_cheap = dry_runs_.can_calibrate(worker);
    if (plan_.shares.contains(worker) || member.state != MemberState::Current) {
      run_.step_times.takes_part(worker);
    } else if (run_.links.is_known(worker) && gain_check_.allows_sharing(run_.out.now()) &&
               !dry_runs_.is_busy(worker, rounds_.next_step()) &&
               run_.step_times.retry_idle(worker, run_.out.now(), planner_input_,
                                          run_.links.of(worker), plan_.step_seconds, is_cheap)) {
      planner_input_.corrections = {};
      dry_runs_.allow_calibration(worker);
    }
  }
}

void Scheduler::calibrate_newcomers() {
  for (const auto& [worker, member] : run_.roster.all()) {
    if (plan_.shares.contains(worker) || !member.is_available() || !member.is_idle()) continue;
    if (member.catches_up() || !dry_runs_.needs_calibration(worker)) continue;
    if (dry_runs_.is_busy(worker, rounds_.next_step()) || audits_.is_background()) continue;
    members_.rejoin(worker);  // A newcomer that was too slow for its audit is not a straggler.
    dry_runs_.calibrate(worker);
  }
}

// ---- workers that go ----

void Scheduler::drop(WorkerId worker) {
  if (plan_.shares.contains(worker) && !rounds_.is_empty()) rounds_.lose_work();
  rounds_.drop(worker);
  replication_.snapshots.forget(worker);
}

void Scheduler::remove(WorkerId member, std::optional<core::Failure> failure) {
  members_.remove(member, std::move(failure));
  audits_.forget(member);
  dry_runs_.forget(member);
  drop(member);
}

void Scheduler::expel(WorkerId member, core::FailureCause cause,
                      const protocol::Expelled& message) {
  run_.out.send(worker_node(member), message);
  remove(member, core::failure_of(worker_node(member), cause, message.why));
}

void Scheduler::remove_dropped() {
  for (const WorkerId worker : rounds_.take_dropped()) {
    if (plan_.shares.erase(worker) > 0) rounds_.drain();
    audits_.forget(worker);
    run_.metrics.clear_share(worker);
  }
}

// ---- round after round ----

void Scheduler::begin_rounds(const protocol::Position& position, std::uint64_t until) {
  rounds_.begin_at(position);
  calibrate_newcomers();
  if (dry_runs_.needs_barriers(position.step + 1) && !merges(plan_.mode)) plan_.steps = 1;
  assign(until);
  review_idle_links();
}

void Scheduler::continue_rounds(std::uint64_t until) {
  members_.end_epochs(skipped_epochs(run_.roster, plan_, run_.progress.loop().epoch));
  calibrate_newcomers();
  if (has_pending_recovery()) rounds_.drain();
  while (rounds_.has_room() && rounds_.next_step() < until && can_continue()) assign(until);
}

// Says whether a worker that is behind needs a barrier now.
bool Scheduler::has_pending_recovery() const {
  return std::ranges::any_of(run_.roster.behind(), [&](WorkerId worker) {
    const Member& member = run_.roster.at(worker);
    if (member.is_quarantined || !member.is_available()) return false;
    if (member.state == MemberState::Replays) return replication_.replay.is_near(worker);
    return member.is_idle() && member.report->epoch >= run_.progress.loop().epoch;
  });
}

// Returns false if the next round needs a barrier first.
bool Scheduler::can_continue() {
  const std::uint64_t step = rounds_.next_step();
  if (lacks_main(plan_, run_.roster)) return false;
  if (audits_.needs_barrier(step) || dry_runs_.needs_barriers(step)) return false;
  // A lone worker with long steps gets a barrier after each round. That costs it almost nothing. If
  // its next round were assigned in advance, a newcomer would have to wait for that round too.
  if (plan_.mode == protocol::Mode::Alone &&
      (plan_.step_seconds > kAloneRound || plan_.shares.empty() ||
       !run_.step_times.of(plan_.shares.begin()->first)))
    return false;
  const bool is_typical = rules_of(job_.activity()).is_typical;
  if (is_typical && to_seconds(run_.out.now() - chosen_at_) < kNoiseSeconds) return true;
  const std::vector<Candidate> all = candidates();
  if (!is_typical && awaits_first_steps(all)) return false;
  plan_again(all);
  return rounds_.has_room();
}

// A new worker's first steps may show that the next one needs quite other shares.
bool Scheduler::awaits_first_steps(std::span<const Candidate> all) const {
  return std::ranges::any_of(all, [&](const Candidate& worker) {
    if (!worker.has_weights) return false;
    if (merges(plan_.mode)) return !worker.bound;
    return !worker.time || run_.step_times.steps(worker.id) == 0;
  });
}

// Between two barriers, the run adopts new shares, goes on as before, or lets its rounds run out.
void Scheduler::plan_again(std::span<const Candidate> all) {
  const std::optional<Plan> best = next_plan(all, rounds_.next_step());
  if (!best) return rounds_.drain();
  const Activity next = next_activity(*best, all, needs_between_barriers());
  Plan plan = adapt(*best, next);
  if (plan.continues(plan_)) return adopt(next, std::move(plan), all);
  const bool is_urgent = !planner_input_.may_share || !rules_of(next).is_typical;
  const bool can_wait = rules_of(job_.activity()).is_sticky &&
                        to_seconds(run_.out.now() - chosen_at_) < kHysteresisSeconds;
  if (is_urgent || !can_wait) rounds_.drain();
}

void Scheduler::assign(std::uint64_t until) {
  const std::uint64_t step = rounds_.next_step();
  auto audit = step < until ? audits_.next_round(step, rounds_.is_empty()) : std::nullopt;
  // The others stay in the plan during a timed whole step, so they need no state transfer after it.
  if (!audit && step < until && plan_.shares.size() > 1 && gain_check_.take_whole_step())
    audit = audits_.whole_step(run_.roster.main());
  rounds_.assign(until, run_.machines.has_other_hosts() ? trainers() : std::vector<Candidate>(),
                 audit);
  if (plan_.encoding.compression == Compression::BFloat16 &&
      plan_.encoding != planner_input_.lossless())
    run_.findings.note_rounded_gradient();
  if (!audit || audit->shares.size() > 1) audits_.note_shared(step, rounds_.next_step());
  if (audit && !merges(plan_.mode)) rounds_.drain();
}

// ---- plans ----

// Without a best replica, rounds are open. Then only the plan's workers have the run's replica.
std::vector<Candidate> Scheduler::candidates(const BestReplica* best) {
  const auto [epoch, until] = run_.progress.loop();
  const std::uint64_t step = best != nullptr ? best->position.step : rounds_.next_step();
  planner_input_.steps_left = steps_left(job_.script, step, until);
  planner_input_.audit_gap = audits_.gap();
  planner_input_.may_share = gain_check_.allows_sharing(run_.out.now());
  planner_input_.timed = gain_check_.timed();
  planner_input_.suits_servers = run_.findings.suits_servers();
  const bool takes_over = run_.options.takes_over && !run_.findings.must_wait();
  planner_input_.machines = rounds_.all_reduce().machines();
  planner_input_.backends = rounds_.all_reduce().backends();
  std::optional<WorkerId> source = best != nullptr ? best->worker : std::nullopt;
  if (best == nullptr && !plan_.shares.empty()) source = replication_.transfers.nearest();
  const MergeLog& log = replication_.merge_log;
  std::vector<Candidate> found;
  for (const auto& [worker, member] : run_.roster.all()) {
    std::optional<Candidate> candidate = run_.candidate(worker, planner_input_.batch);
    if (!candidate || !member.is_available() || dry_runs_.is_busy(worker, step)) continue;
    if (member.is_quarantined && !candidate->is_main) continue;
    candidate->epoch_delay =
        run_.step_times.delay_between_epochs(worker, run_.roster.main(), job_.script.global_batch);
    if (takes_over && candidate->epoch_delay > 0)
      candidate->takeover_seconds = replication_.recovery_seconds(worker);
    candidate->has_base = source && log.leads(log.base_of(worker), log.base_of(*source));
    if (best != nullptr) {
      candidate->has_weights = member.has_weights(best->position);
      candidate->has_optimizer = member.has_state(best->position);
    } else {
      candidate->has_weights = plan_.shares.contains(worker);
      candidate->has_optimizer = candidate->has_weights && !merges(plan_.mode);
    }
    // A worker that is one epoch behind may never catch up, unless a barrier waits for it.
    const bool is_near = member.report->epoch >= epoch - (best != nullptr && epoch > 0 ? 1 : 0);
    const bool is_free = member.is_idle() && !member.catches_up();
    if (candidate->has_weights || (is_free && is_near)) found.push_back(*candidate);
  }
  return found;
}

std::vector<Candidate> Scheduler::trainers() {
  std::vector<Candidate> found = candidates();
  std::erase_if(found, std::not_fn(&Candidate::has_weights));
  return found;
}

// A worker of unknown speed is calibrated first, while the others train. But workers that are ready
// together meet in the first audit at once. It times them too, and they need no state transfer.
bool Scheduler::may_be_planned(const Candidate& worker, std::span<const Candidate> all) const {
  if (audits_.is_background()) return worker.id == audits_.reference();
  if (!dry_runs_.needs_calibration(worker.id)) return true;
  if (!worker.has_weights && !job_.is_at_start(run_.progress)) return false;
  if (planner_input_.user.wants_all_workers()) return true;
  // A worker is hopeless if its small audit pass has taken longer than a whole step.
  if (worker.bound) {
    const double step = seconds_alone(planner_input_, all).value_or(HUGE_VAL);
    return worker.bound->of(planner_input_.batch.small_part()) < step + kGraceSeconds / 4;
  }
  // Before a new phase or coordinator, the links have carried gradients already.
  if (!worker.is_remote || exchanges_gradients(run_.progress.mode())) return true;
  if (worker.link.is_long()) return false;  // Its messages alone would delay the first steps.
  const Encoding encoding = planner_input_.lossless();
  double exchange = std::min(
      exchange_seconds(planner_input_, all, encoding),
      static_cast<double>(all.size() - 1) * worker.link.seconds(planner_input_.bytes(encoding)));
  if (!planner_input_.backend(all).empty())
    exchange = std::min(exchange, planner_input_.corrections.gradient_seconds(planner_input_, all));
  return exchange < kMaxFirstExchange;
}

// An audit keeps its workers. But a first one with long exchanges goes on only as long as the
// planner expects a gain from them.
bool Scheduler::audit_keeps_plan(std::span<const Candidate> candidates, std::uint64_t step) const {
  if (!audits_.keeps_plan(step) || !is_plan_present(candidates)) return false;
  if (audits_.has_shared() || !planner_input_.backend(plan_).empty()) return true;
  const Candidates workers = Estimator(planner_input_, candidates).members(plan_);
  if (exchange_seconds(planner_input_, workers, plan_.encoding) < kGraceSeconds) return true;
  const std::optional<Plan> best = run_.options.choose(planner_input_, workers, {});
  return !best || best->shares.size() > 1;
}

bool Scheduler::is_plan_present(std::span<const Candidate> candidates) const {
  if (lacks_main(plan_, run_.roster)) return false;
  return std::ranges::all_of(plan_.shares, [&](const auto& share) {
    return std::ranges::count(candidates, share.first, &Candidate::id) > 0;
  });
}

// At the start, the planner knows no step time, and may take the exchange for too slow. All workers
// still meet in the first audit, whose steps show whether sharing pays.
std::optional<Plan> Scheduler::best_plan(std::span<const Candidate> candidates,
                                         const Plan& current) const {
  std::optional<Plan> plan = run_.options.choose(planner_input_, candidates, current);
  if (!plan || plan->shares.size() == candidates.size() || !job_.is_at_start(run_.progress))
    return plan;
  const std::optional<Plan> joint = choose_together(planner_input_, candidates);
  return joint && audits_.is_due(*joint, run_.progress.step()) ? joint : plan;
}

std::optional<Plan> Scheduler::next_plan(std::span<const Candidate> candidates,
                                         std::uint64_t step) {
  if (audit_keeps_plan(candidates, step)) return plan_;
  planner_input_.late = stragglers_.late();
  // A plan that has only served the first audit has shared no step, so its speed is unknown. The
  // planner usually prefers the current plan. It gets an empty one here, and chooses freely.
  const bool is_untried =
      plan_.mode == protocol::Mode::Synchronous && plan_.shares.size() > 1 && !audits_.has_shared();
  Plan current = is_untried ? Plan{} : plan_;
  replication_.replay.expect_stragglers(candidates, current);
  std::vector<Candidate> able(candidates.begin(), candidates.end());
  std::erase_if(able, [&](const Candidate& one) { return run_.roster.at(one.id).is_quarantined; });
  std::vector<Candidate> ready = able;
  std::erase_if(ready, [&](const Candidate& one) { return !may_be_planned(one, candidates); });
  std::optional<Plan> plan = best_plan(ready, current);
  if (!plan && audits_.is_background()) return std::nullopt;
  // The ready workers cannot compute a batch, so the others join without a calibration.
  if (!plan) plan = run_.options.choose(planner_input_, able, current);
  if (!plan && std::erase_if(able, std::mem_fn(&Candidate::is_main)) > 0)
    plan = run_.options.choose(planner_input_, able, current);
  return plan ? std::optional(with_main(*plan)) : std::nullopt;
}

// The main worker cannot train if its gradients are corrupt, or if it lacks the memory for a batch
// that must stay whole. Its loop then runs each step without a part, and applies the mean.
Plan Scheduler::with_main(Plan plan) const {
  if (!lacks_main(plan, run_.roster)) return plan;
  plan.shares[run_.roster.main()] = 0;
  if (plan.mode != protocol::Mode::Alone) return plan;
  plan.mode = planner_input_.user.merges ? protocol::Mode::Local : protocol::Mode::Synchronous;
  plan.steps = 1;
  return plan;
}

// ---- activities ----

// Audits and broadcasts begin only at a barrier.
Needs Scheduler::needs_between_barriers() const {
  Needs needs;
  if (audits_.is_background()) needs.audit = Needs::Audit::InBackground;
  if (replication_.replay.needs_means()) needs.catch_up = Needs::CatchUp::Gradients;
  return needs;
}

Needs Scheduler::needs_at_barrier(const Plan& plan, const BestReplica& best,
                                  std::span<const Candidate> all) const {
  Needs needs = needs_between_barriers();
  needs.audit = audits_.needed_audit(plan, best.position.step);
  if (can_broadcast(plan, best, all)) needs.catch_up = Needs::CatchUp::Merge;
  return needs;
}

Plan Scheduler::adapt(Plan plan, Activity activity) const {
  replication_.joiners.leave_room(plan);
  if (activity == Activity::Audit) {
    plan.mode = protocol::Mode::Synchronous;
    // One worker still makes each step whole, and may go on alone.
    if (!audits_.has_shared()) plan.encoding = planner_input_.lossless();
  } else if (activity == Activity::FeedJournal) {
    plan.mode = protocol::Mode::Synchronous;
    plan.steps = 1;
    plan.encoding = plan_.encoding;
  }
  return plan;
}

// The loop repeats after it has begun or cancelled dry runs, because that changes who is free.
std::optional<Proposal> Scheduler::propose(const BestReplica& best) {
  const std::uint64_t step = best.position.step;
  while (!dry_runs_.holds_barrier(step)) {
    review_audit();
    order_background_audit(step);
    const std::vector<Candidate> all = candidates(&best);
    if (run_.roster.has_main() && std::ranges::none_of(all, &Candidate::is_main)) break;
    std::optional<Plan> plan = next_plan(all, step);
    if (!plan) {
      if (audits_.cancel_background() || dry_runs_.cancel(step)) continue;
      return Proposal{};
    }
    if (is_plan_present(all) && audits_.order_last(*plan)) plan = plan_;
    const Activity next = next_activity(*plan, all, needs_at_barrier(*plan, best, all));
    if (next == Activity::BackgroundAudit && !audits_.is_background()) {
      audits_.begin_in_background(*plan, step);
      continue;
    }
    return Proposal{adapt(*plan, next), all, next};
  }
  return std::nullopt;
}

void Scheduler::order_background_audit(std::uint64_t step) {
  for (auto& [worker, order] : audits_.background_orders()) {
    plan_.shares.erase(worker);  // A worker of the plan never counts as busy with dry runs.
    dry_runs_.order(worker, std::move(order));
  }
  const auto is_busy = [&](WorkerId id) { return dry_runs_.is_busy(id, step); };
  if (!audits_.is_background()) return;
  // A successor of the main worker must not stay in the background.
  if (audits_.reference() != run_.roster.main() ||
      std::ranges::none_of(run_.roster.present(), is_busy))
    audits_.cancel_background();
}

// One worker has trained alone until others have joined, and they have its base. So one merge of
// that worker by itself brings them its weights, in far fewer bytes than a copy.
bool Scheduler::can_broadcast(const Plan& plan, const BestReplica& best,
                              std::span<const Candidate> all) const {
  if (plan.encoding.compression != Compression::Sparse || !run_.progress.has_begun()) return false;
  if (!best.worker || std::ranges::count(all, *best.worker, &Candidate::id) == 0) return false;
  const bool has_change = replication_.merge_log.base_of(*best.worker) != best.position.weights;
  const bool is_in_epoch = run_.roster.at(*best.worker).report->epoch == run_.progress.loop().epoch;
  const auto gains = [&](const Candidate& worker) { return gains_from_broadcast(plan, worker); };
  return has_change && is_in_epoch && std::ranges::any_of(all, gains);
}

// The broadcast carries the change of all unmerged steps. It may take at most half the time in
// which the proposed plan would train as many steps.
void Scheduler::adopt_broadcast(const Proposal& proposal, const BestReplica& best) {
  const Plan& plan = *proposal.plan;
  double one_bit = 0;  // seconds
  for (const Candidate& worker : proposal.candidates) {
    if (gains_from_broadcast(plan, worker))
      one_bit += worker.link.seconds_per_byte * planner_input_.float32_bytes / 32;
  }
  const std::uint64_t step = best.position.step;
  const std::uint64_t unmerged = step - std::min(step, replication_.merge_log.last_step());
  const double bits = static_cast<double>(unmerged) / 2 * plan.step_seconds / one_bit;
  adopt(Activity::Broadcast,
        {.mode = protocol::Mode::Local,
         .shares = {{*best.worker, job_.script.global_batch}},
         .encoding = {Compression::Sparse, std::clamp(bits, kMinBits, kFinalBits)},
         .step_seconds = plan.step_seconds},
        proposal.candidates);
}

void Scheduler::restart_with(std::optional<WorkerId> worker) {
  plan_.shares.clear();
  if (!worker) return;
  plan_ = {.shares = {{*worker, job_.script.global_batch}}};
  planner_input_.activity = Activity::Train;
}

void Scheduler::note_change(const Plan& before, std::size_t candidates) {
  if (plan_.continues(before)) return;
  const bool shares = plan_.shares.size() > 1;
  gain_check_.restart(run_.out.now(), shares ? plan_.change_seconds : 0);
  if (shares && job_.is_at_start(run_.progress)) gain_check_.begin_together();
  if (shares || before.shares.size() < 2 || candidates < 2) return;
  double transfer = HUGE_VAL;
  for (const WorkerId worker : before.workers()) {
    if (!plan_.shares.contains(worker))
      transfer = std::min(transfer, replication_.replay.copy_seconds(worker));
  }
  gain_check_.stop_sharing(run_.out.now(), transfer);
}

void Scheduler::adopt(Activity activity, Plan plan, std::span<const Candidate> candidates) {
  PACELINE_CHECK(rounds_.is_empty() || plan.continues(plan_), "a new plan needs a barrier");
  for (const auto& [worker, share] : plan.shares) {
    if (!plan_.shares.contains(worker)) run_.links.cancel(worker);  // The rounds need its link.
  }
  const Plan before = std::exchange(plan_, std::move(plan));
  planner_input_.activity = activity;
  note_change(before, candidates.size());
  for (const auto& [worker, share] : before.shares) {
    if (!plan_.shares.contains(worker) && !audits_.is_background()) audits_.forget(worker);
  }
  chosen_at_ = run_.out.now();
  if (plan_.shares.size() > 1 || run_.roster.behind().empty()) run_.progress.set_mode(plan_.mode);
  run_.metrics.set_plan(plan_, candidates);
  inform_user(candidates);
  if (!exchanges_gradients(plan_.mode)) blame_links(before);
  const auto is_trusted = [&](WorkerId id) {
    return plan_.trains(id) && run_.machines.is_trusted(id);
  };
  if (std::ranges::any_of(plan_.workers(), is_trusted)) return;
  // The agent has warned when it named a main worker without trust.
  if (!run_.machines.is_trusted(run_.roster.main())) return;
  run_.findings.warn_once(
      "only other machines train now, so they decide the weights. Under --trust "
      "owner, this machine still leads the run and keeps the checkpoints");
}

// ---- what the user hears ----

// The user hears only about a plan that will probably last.
void Scheduler::inform_user(std::span<const Candidate> candidates) {
  const bool is_recovering = !run_.roster.behind().empty() || run_.guard.suspect();
  if (!rules_of(job_.activity()).is_typical || is_recovering) return;
  const auto is_known = [&](WorkerId id) {
    return run_.roster.at(id).report && !dry_runs_.needs_calibration(id) &&
           !dry_runs_.is_busy(id, run_.progress.step());
  };
  const bool knows_all = job_.activity() != Activity::BackgroundAudit &&
                         std::ranges::all_of(run_.roster.present(), is_known);
  if (plan_.shares.size() > 1 || knows_all) explain_plan(candidates);
  note_slow_main(candidates);
}

// Compares the plan with the best one of the other measured workers.
void Scheduler::note_slow_main(std::span<const Candidate> candidates) {
  constexpr double kNotableSlowdown = 1.5;
  std::vector<Candidate> others(candidates.begin(), candidates.end());
  std::erase_if(others, [](const Candidate& worker) { return worker.is_main || !worker.time; });
  if (others.empty() || !run_.step_times.of(run_.roster.main())) return;
  const std::optional<Plan> without = choose(planner_input_, others, {});
  if (!without || plan_.step_seconds < kNotableSlowdown * without->step_seconds) return;
  const double lost = (plan_.step_seconds - without->step_seconds) * planner_input_.steps_left;
  if (lost < kNotableDelay) return;
  const WorkerId fastest =
      std::ranges::max(without->workers(), {}, [&](WorkerId id) { return without->shares.at(id); });
  run_.findings.take(slow_main_note(
      run_, fastest,
      cat("the main worker must run each step, and the others would be about ",
          fixed(plan_.step_seconds / without->step_seconds, 1), " times as fast without it")));
}

// Says whether workers are idle only because the batch cannot be divided. If a step depends on its
// worker or on its loop's position, no other way helps, and the audit has said what to change.
// The same holds for a loop that a worker has stopped from sharing.
bool Scheduler::needs_sharing_hint(std::span<const Candidate> candidates) const {
  return candidates.size() > 1 && planner_input_.is_indivisible() && !run_.findings.is_stopped() &&
         run_.progress.rule().audit_result != protocol::AuditResult::Varies;
}

void Scheduler::explain_plan(std::span<const Candidate> candidates) {
  const bool is_measured = std::ranges::all_of(candidates, [&](const Candidate& worker) {
    return worker.time || !plan_.shares.contains(worker.id);
  });
  const bool has_new_route =
      plan_.suits_collective() && planner_input_.backend(plan_) != explained_.backend;
  const bool is_stuck = needs_sharing_hint(candidates);
  const bool is_news = !plan_.continues(explained_.plan) || has_new_route ||
                       candidates.size() > explained_.among ||
                       (is_stuck && !explained_.needs_sharing_hint);
  const auto has_moved = [&](const auto& share) {
    const auto [less, more] = std::minmax(share.second, explained_.plan.shares.at(share.first));
    return more - less > 1 + more / 10;
  };
  if (!is_measured || !(is_news || std::ranges::any_of(plan_.shares, has_moved))) return;
  explained_ = {plan_, std::max(explained_.among, candidates.size()), planner_input_.backend(plan_),
                is_stuck};
  std::string reason = explain(planner_input_, candidates, plan_);
  if (is_stuck) {
    reason += ". An idle worker has old weights, so its own log lines are stale";
    if (run_.progress.rule().audit_result == protocol::AuditResult::Differs)
      reason += cat(". ", kCoupledSamplesHint);
    reason += cat(". ", kWholeBatchHint,
                  way_to_share(job_.script, planner_input_.user, run_.findings.suits_servers()));
  }
  run_.metrics.set_reason(std::move(reason));
  if (is_news) run_.out.log(core::Level::Info, run_.stats.lockstep->reason);
}

}  // namespace paceline::lockstep
