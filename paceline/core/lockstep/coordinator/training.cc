#include "paceline/core/lockstep/coordinator/training.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/failures.h"
#include "paceline/core/lockstep/coordinator/phases.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/protocol/validate.h"

namespace paceline::core::lockstep {
namespace {

constexpr Duration kChooseEvery = std::chrono::milliseconds(50);
// Time for which another mode or other workers must seem better. A busy host has bad moments.
constexpr Duration kPatience = std::chrono::seconds(2);
constexpr double kLeastStepsLeft = 200;
constexpr int kIntervalOverCheck = 20;  // Checks for divergence take at most 5 % of the time.

// The plan exchanges its gradients only for the journal.
bool is_lone_exchange(const Plan& plan) {
  return plan.mode == protocol::Mode::Exact && plan.shares.size() == 1;
}

Situation situation_of(const Options& options, const protocol::Enroll& script,
                       const protocol::PartRule& rule) {
  const Layout layout(script.tensors);
  const std::uint64_t local_steps = script.local_steps.value_or(options.local_steps);
  return {
      .batch = batching_of(script, rule),
      .float32_bytes = static_cast<double>(layout.size() * sizeof(float)),
      .lossless_bytes = static_cast<double>((layout.lossless() - layout.header()) * sizeof(float)),
      .bf16_share = script.bf16_share,
      .pieces = static_cast<double>(layout.pieces()),
      .epoch_steps = script.epoch_steps,
      .local_steps = options.is_exact ? std::min<std::uint64_t>(local_steps, 1) : local_steps,
      .must_split = script.must_split || options.must_split,
      .is_exact = options.is_exact,
      .compression = options.compression,
      .code = options.code,
      .seed = options.seed};
}

}  // namespace

Training::Training(const Options& options, const protocol::Enroll& script,
                   std::optional<Replica> first, Members& members, Guard& guard, Outbox& out,
                   RunStats& stats, BufferPool& pool)
    : script_(script),
      takes_over_(options.takes_over),
      choose_(options.choose),
      members_(members),
      out_(out),
      stats_(stats),
      situation_(situation_of(options, script, stats.split->rule)),
      guard_(guard),
      retries_(options.timeouts, members, findings_, out, stats),
      rounds_(script, situation_, members, journal_, merge_log_, guard_, out, stats, pool),
      snapshots_(script_, options.seed, options.checkpoints, std::move(first), members, out, stats,
                 pool),
      speedometer_(stats, options.history),
      sync_points_(options.timeouts.start, members, findings_, out, stats) {
  stats_.split->units = script.units;
  const bool is_uniform = script.phase.training == 0 || stats_.split->samples == script.samples;
  stats_.split->samples = is_uniform ? script.samples : 0;
  stats_.model.parameter_count = Layout(script.tensors).size() - Layout(script.tensors).header();
  stats_.samples.budget = script.last_step;
  if (options.history.term == 0 && snapshots_.replica() && !snapshots_.replica()->position.is_exact)
    findings_.add({"checkpoint", "the run has resumed from a checkpoint that was not exact"});
}

// ---- inputs ----

bool Training::take(WorkerId worker, const protocol::Piece& piece, const Payload& payload) {
  return rounds_.take(worker, piece, payload);
}

bool Training::take(WorkerId worker, const protocol::Extension& extension, const Payload& payload) {
  return rounds_.take(worker, extension, payload);
}

bool Training::take(WorkerId worker, const protocol::Mean& mean, const Payload& payload) {
  return members_.is_trusted(worker) && rounds_.take(worker, mean, payload);
}

bool Training::take(WorkerId worker, const protocol::Offer& offer, const Payload&) {
  return rounds_.take(worker, offer);
}

bool Training::take(WorkerId worker, const protocol::ReplicaOffer& offer, const Payload&) {
  return members_.is_trusted(worker) && snapshots_.take(worker, offer);
}

bool Training::take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload) {
  const Snapshots::Taken taken = snapshots_.take(worker, chunk, payload);
  if (!taken.finite) discard_replica(worker, taken.finite.error());
  return taken.fits;
}

void Training::take(WorkerId worker, const protocol::Report& report) {
  Presence& presence = *members_.find(worker);
  if (presence.report) speedometer_.take(worker, *presence.report, report);
  presence.report = report;
  if (!merge_log_.leads(report.base, presence.base)) presence.base = report.base;
  barrier_.reported(worker);
  const bool is_in_plan = plan_.shares.contains(worker);
  wants_barrier_ = wants_barrier_ || report.has_ended || presence.is_leaving;
  const bool is_trusted = members_.is_trusted(worker);
  if (is_trusted && report.has_ended && !ended_after_) ended_after_ = 0;
  if (is_trusted && report.has_ended && report.is_sound) {
    ended_after_ = std::max(*ended_after_, count_of(report.position.trained));
  }
  if (worker == members_.main()) {
    sync_points_.take(report);
    if (has_main_ended() && exchanges_gradients(plan_.mode)) rounds_.cancel();
  }
  rounds_.take(worker, report);
  if (report.has_ended) rounds_.drop(worker);
  if (!is_trusted || !is_in_plan || rounds_.is_empty()) return;
  wants_barrier_ = wants_barrier_ || report.epoch > epoch_;
  if (count_of(report.position.trained) / script_.units > stats_.samples.applied) {
    note_progress(report.position);
    const auto has_ended = [&](WorkerId id) {
      return id != members_.main() && members_.find(id)->has_ended();
    };
    wants_barrier_ = wants_barrier_ || std::ranges::any_of(members_.present(), has_ended);
  }
}

void Training::take(WorkerId worker, const protocol::Goodbye&) {
  out_.log(Level::Info, cat("worker ", worker, " leaves"));
  members_.find(worker)->is_leaving = wants_barrier_ = true;
  if (plan_.shares.contains(worker) && plan_.mode == protocol::Mode::Alone) rounds_.flush();
}

void Training::take(WorkerId worker, const protocol::Finding& finding) {
  const protocol::PartRule before = stats_.split->rule;
  retries_.take(worker, finding);
  findings_.take(finding);
  check_.take(worker, finding);
  if (stats_.split->rule != before) follow_rule();
}

void Training::follow_rule() {
  situation_.batch = batching_of(script_, stats_.split->rule);
  plan_.code.offered = 0;  // The code may have too many partitions now.
  wants_barrier_ = true;
}

void Training::lost(WorkerId worker) {
  if (merges(plan_.mode) && plan_.shares.contains(worker) && !rounds_.is_empty())
    findings_.note_lost_change();
  rounds_.drop(worker);
  snapshots_.forget(worker);
}

void Training::wind_down(StopMode stop_mode) {
  if (stop_mode_ >= stop_mode) return;
  if (stop_mode_ == StopMode::Flush && merges(plan_.mode) && !rounds_.is_empty())
    findings_.note_lost_change();
  stop_mode_ = stop_mode;
  if (stop_mode == StopMode::Flush) rounds_.flush();
  if (stop_mode == StopMode::Cancel) rounds_.cancel();
}

void Training::tick() {
  rounds_.tick();
  if (members_.renew_trials(plan_, situation_)) situation_.corrections = {};
}

void Training::advance() {
  do {
    advance_once();
  } while (excuse_late_workers());
}

void Training::advance_once() {
  for (const Rounds::Closed& closed : rounds_.advance()) learn(closed);
  if (retries_.advance()) follow_rule();
  if (!failure_ && (rounds_.failure() || retries_.failure())) {
    failure_ = rounds_.failure() ? rounds_.failure() : retries_.failure();
    if (merges(plan_.mode)) findings_.note_lost_change();
    wind_down(StopMode::Cancel);
  }
  obey_guard();
  for (const WorkerId worker : rounds_.take_dropouts()) {
    wants_barrier_ = plan_.shares.erase(worker) > 0 || wants_barrier_;
    stats_.workers[worker.value].share = 0;
  }
  if (!plan_.shares.empty() && !has_trusted(plan_.shares)) {
    rounds_.cancel();
    plan_.shares.clear();
  }
  if (stop_mode_ || has_main_ended()) return;
  for (const WorkerId worker : members_.behind()) feed_merges(worker);
  catch_up_.advance();
  if (is_settled()) hold_barrier();
  if (!rounds_.is_empty()) continue_rounds();
  checkpoint_if_due();
}

// The run ends with the main script, so the others must not make a step without it. A script
// that has loaded its best weights is not sound. One that starts again is leaving.
bool Training::has_main_ended() {
  const Presence* const main = members_.find(members_.main());
  return main != nullptr && main->has_ended() && (main->report->is_sound || !main->is_leaving);
}

// ---- round after round ----

void Training::continue_rounds() {
  tell_those_behind();
  wants_barrier_ = wants_barrier_ || is_anybody_due();
  while (!wants_barrier_ && rounds_.has_room() &&
         rounds_.next_step() < sync_points_.limit(until_)) {
    const std::uint64_t step = rounds_.next_step();
    if (check_.needs_barrier(step) || check_.is_due(plan_, step, until_)) return;
    if (plan_.is_trial || out_.now() - chosen_at_ >= kChooseEvery) {
      const std::vector<Candidate> all = candidates(nullptr);
      // A new worker's first step may show that the next one needs quite other shares. The run also
      // awaits each report of a very slow worker, because a needless step of that worker is costly.
      const auto is_unseen = [&](const Candidate& each) {
        const bool is_slow = !each.time && each.last_per_sample > plan_.step_seconds;
        return each.has_weights && (!each.last_per_sample || is_slow);
      };
      if (plan_.is_trial && std::ranges::any_of(all, is_unseen)) return;
      std::optional<Plan> plan = next_plan(all);
      if (plan && plan->continues(plan_)) {
        adopt(std::move(*plan), all);
      } else if (!plan || plan->is_trial || plan_.is_trial || is_lone_exchange(plan_) ||
                 out_.now() - chosen_at_ >= kPatience) {
        wants_barrier_ = true;
        return;
      }
    }
    assign();
  }
}

// A worker that comes back counts as a part of the current plan, so it need not prove a clear gain.
std::optional<Plan> Training::next_plan(std::span<const Candidate> candidates) {
  situation_.late = barrier_.late();
  situation_.keeps_exact = !findings_.has_lost_bits() && !members_.behind().empty();
  situation_.avoids_merges =
      findings_.forbids_merges() || (!catch_up_.is_merging() && !members_.behind().empty());
  Plan current = plan_;
  for (const Candidate& each : candidates) {
    if (catch_up_.is_merging() || !situation_.late.contains(each.id)) continue;
    current.shares.try_emplace(each.id, script_.units + 1);
    if (current.mode == protocol::Mode::Alone) current.mode = protocol::Mode::Exact;
  }
  std::optional<Plan> plan = check_.plan();
  if (!plan) plan = retries_.plan(candidates);
  if (!plan) plan = choose_(situation_, candidates, current);
  if (plan && plan->mode == protocol::Mode::Alone && catch_up_.needs_means()) {
    plan->mode = protocol::Mode::Exact;
    plan->steps = 1;
    if (plan_.mode == protocol::Mode::Exact) plan->encoding = plan_.encoding;
  }
  return plan;
}

// Each round may have other aggregators. A remote witness would send the means over its link again.
void Training::assign() {
  check_.note(plan_);
  retries_.note(plan_, rounds_.next_step());
  findings_.note(traffic_of(plan_.mode, plan_.encoding));
  std::optional<WorkerId> witness;
  if (exchanges_gradients(plan_.mode) && catch_up_.needs_means()) witness = copies_.nearest(plan_);
  std::optional<Spread> slices;
  if (members_.machines().has_other_hosts()) {
    std::vector<Candidate> workers = candidates(nullptr);
    std::erase_if(workers, [](const Candidate& each) { return !each.has_weights; });
    if (workers.size() > 1) slices = spread(situation_, workers, plan_.encoding);
  }
  if (merges(plan_.mode) && !(slices && members_.is_remote(copies_.nearest(plan_))))
    witness = copies_.nearest(plan_);
  rounds_.assign(plan_, slices, sync_points_.limit(until_), witness);
}

// Without a lead, rounds are open. Then just the workers of the plan have the run's replica.
std::vector<Candidate> Training::candidates(const Lead* lead) {
  const std::uint64_t step = lead != nullptr ? lead->position.step : rounds_.next_step();
  const std::uint64_t end = script_.last_step > 0     ? script_.last_step
                            : script_.epoch_steps > 0 ? until_
                                                      : 0;
  situation_.steps_left = static_cast<double>(end - std::min(end, step));
  if (script_.last_step == 0) {  // A run that has lasted long will probably go on for as long.
    situation_.steps_left =
        std::max({situation_.steps_left, static_cast<double>(step), kLeastStepsLeft});
  }
  situation_.machines = rounds_.machines();
  std::optional<WorkerId> source = lead != nullptr ? lead->worker : std::nullopt;
  if (lead == nullptr && !plan_.shares.empty()) source = copies_.nearest(plan_);
  const Presence* const holder = source ? members_.find(*source) : nullptr;
  std::vector<Candidate> found;
  for (const WorkerId worker : members_.present()) {
    const Presence& presence = *members_.find(worker);
    std::optional<Candidate> candidate = members_.candidate(worker, situation_.batch);
    if (!candidate || !presence.is_willing() || presence.is_benched || presence.is_checking)
      continue;
    candidate->has_base = holder != nullptr && merge_log_.leads(presence.base, holder->base);
    if (lead != nullptr) {
      candidate->has_weights = holds(worker, lead->position, false);
      candidate->has_optimizer = holds(worker, lead->position, true);
    } else {
      candidate->has_weights = plan_.shares.contains(worker);
      candidate->has_optimizer = candidate->has_weights && !merges(plan_.mode);
    }
    // A worker that is one epoch behind may never catch up, unless a barrier waits for it.
    const bool is_near = presence.report->epoch >= epoch_ - (lead != nullptr && epoch_ > 0 ? 1 : 0);
    if (candidate->has_weights ||
        (presence.is_idle() && is_near && presence.standing != Standing::Follows)) {
      found.push_back(*candidate);
    }
  }
  return found;
}

void Training::adopt(Plan plan, std::span<const Candidate> candidates) {
  plan_ = std::move(plan);
  chosen_at_ = out_.now();
  if (plan_.shares.size() > 1 || members_.behind().empty()) stats_.split->mode = plan_.mode;
  stats_.split->code = plan_.code.coding.spec;
  stats_.local_steps = merges(plan_.mode) ? plan_.steps : 1;
  for (const Candidate& each : candidates) {
    const auto share = plan_.shares.find(each.id);
    const bool is_in = share != plan_.shares.end();
    WorkerStats& stats = stats_.workers[each.id.value];
    stats.state = is_in ? WorkerStats::State::Computing : WorkerStats::State::SitsOut;
    stats.share = !is_in ? 0 : plan_.mode == protocol::Mode::Whole ? script_.units : share->second;
  }
  const bool is_measured = std::ranges::all_of(candidates, [&](const Candidate& each) {
    return each.time || !situation_.code.empty() || !plan_.shares.contains(each.id);
  });
  const bool is_news = !plan_.continues(explained_) || candidates.size() > explained_among_;
  if (guard_.suspect() || !members_.behind().empty()) return;  // This plan will not last.
  if (plan_.is_trial || !is_measured || !(is_news || plan_.shares != explained_.shares)) return;
  if (plan_.shares.size() == 1 && check_.is_running()) return;
  explained_ = plan_;
  explained_among_ = std::max(explained_among_, candidates.size());
  stats_.split->reason = explain(situation_, candidates, plan_);
  if (is_news) out_.log(Level::Info, stats_.split->reason);
}

void Training::measure_speedup() {
  std::vector<Candidate> all;
  for (const WorkerId worker : members_.present()) {
    if (auto each = members_.candidate(worker, situation_.batch)) all.push_back(std::move(*each));
  }
  speedometer_.update(situation_, all, members_.main(), plan_.is_trial);
  if (plan_.is_trial) return;
  situation_.failed_speedup = fallback_.review(stats_, plan_.shares.size() > 1, all.size());
}

void Training::learn(const Rounds::Closed& closed) {
  std::vector<Candidate> all = candidates(nullptr);
  measure_speedup();
  std::erase_if(all, [](const Candidate& each) { return !each.has_weights; });
  if (closed.exchange_seconds && all.size() > 1) {
    situation_.corrections.observe(situation_, all, closed.mode, closed.encoding,
                                   *closed.exchange_seconds);
  }
  // A code allows one exchange in a step, and runs the loop's body more often than the script
  // alone.
  const bool allows_code = closed.exchanges == 1 && !findings_.must_wait();
  if (closed.mode == protocol::Mode::Exact && allows_code && !plan_.is_trial)
    advisor_.observe(all, closed.parts, closed.exchange_seconds.value_or(0));
  repair(closed.verdict);
  // The script may have skipped that update, so only the whole model shows whether it has diverged.
  if (!closed.is_finite && !closed.verdict.spoiled && !plan_.shares.empty() &&
      !snapshots_.is_fetching() && snapshots_.is_cheap(kIntervalOverCheck)) {
    snapshots_.fetch(copies_.nearest(plan_));
  }
}

// One bad machine may have spoiled only its own weights. So the barrier first tries the replicas of
// the other workers that train.
void Training::discard_replica(WorkerId worker, const Error& why) {
  out_.log(Level::Info, cat("the weights of worker ", worker, " are not finite"));
  members_.find(worker)->worsen(Health::Diverged);
  wants_barrier_ = true;
  const bool is_another_left = std::ranges::any_of(members_.trusted(), [&](WorkerId other) {
    const Presence& presence = *members_.find(other);
    if (plan_.shares.contains(other)) return presence.health != Health::Diverged;
    return presence.has_replica() && presence.report->position.step >= stats_.version;
  });
  if (is_another_left || failure_) return;
  failure_ = cat(to_string(why),
                 ". If the script also diverges alone, start a new run with a lower learning "
                 "rate: --resume keeps the old rate");
  if (members_.size() > 1 && script_.least < script_.units) {
    *failure_ += ". If its loss is undefined on a part of a batch, add --split-batches off";
  }
  findings_.add({"divergence", "the weights are not finite"});
  wind_down(StopMode::Cancel);
}

// Whole micro-batches would not help a script that divides by its own count of tokens.
void Training::keep_steps_whole() {
  using enum protocol::Finding::Effect;
  findings_.take({Difference, "own_gradients",
                  "the script changes its gradients after backward(), and the workers' optimizers "
                  "have got different ones. Scale the loss instead"});
  if (situation_.must_split || plan_.shares.empty()) return;
  const WorkerId first = plan_.shares.begin()->first;
  take(first, {Multiple, "own_gradients", "each step stays whole from now on", script_.units});
  for (const auto& [worker, share] : plan_.shares) {
    Presence* const presence = members_.find(worker);
    if (worker == first || presence == nullptr) continue;
    presence->worsen(Health::Drifted);
    copies_.distrust(worker);
  }
}

// The barrier copies a good replica to each worker that is marked here.
void Training::repair(const DriftCheck::Verdict& verdict) {
  if (verdict.spoiled) {
    copies_.distrust(*verdict.spoiled);
    guard_.convict(*verdict.spoiled, AlertKind::Drift,
                   "has spoiled its own weights after an exchange. It gets a copy from a healthy "
                   "worker, and no garbage has reached the others");
    if (Presence* const presence = members_.find(*verdict.spoiled))
      presence->worsen(Health::Spoiled);
    rounds_.drop(*verdict.spoiled);
  }
  if (verdict.has_own_gradients) keep_steps_whole();
  double price = 0;  // The slow link may be that of the source.
  for (const auto& [worker, share] : plan_.shares)
    price =
        std::max(price, static_cast<double>(verdict.drift.size()) * catch_up_.copy_seconds(worker));
  const double elapsed = to_seconds(out_.now() - std::max(repaired_at_, stats_.started));
  for (const auto& [worker, drift] : verdict.drift) {
    std::string text = cat("the weights of ", name_of(stats_, worker),
                           " differ from the others by ", fixed(100 * drift.distance, 4), " %");
    if (!drift.is_gross()) findings_.add({drift.is_rounding() ? "rounding" : "drift", text});
    Presence* const presence = members_.find(worker);
    if (presence == nullptr || !drift.needs_copy(price, elapsed)) continue;
    presence->worsen(Health::Drifted);
    wants_barrier_ = true;
    repaired_at_ = out_.now();
    copies_.distrust(worker);
    text += ", so it gets a copy of theirs";
    if (!drift.is_gross()) {
      out_.log(Level::Info, text);
      continue;
    }
    raise_alert(stats_, out_, AlertKind::Drift, worker,
                cat(text,
                    ". If the script changes its weights or gradients at random, pass "
                    "--split-batches off"));
  }
}

// A suspect sits out while others compute its samples. The main script must run to its end, so a
// main worker that is banned sits out for good.
void Training::obey_guard() {
  for (const WorkerId worker : members_.present()) {
    Presence& presence = *members_.find(worker);
    const bool is_banned = guard_.is_banned(worker);
    presence.is_benched = is_banned || guard_.suspect() == worker;
    if (presence.health == Health::Spoiled && presence.is_benched) copies_.distrust(worker);
    if (!is_banned || worker == members_.main()) continue;
    expel(worker, FailureCause::Outlier, "its gradients were garbage again and again");
  }
  if (guard_.suspect() && !members_.can_train()) {
    guard_.abandon_doubt();
    obey_guard();
  }
}

void Training::note_progress(const protocol::Position& position) {
  const std::uint64_t trained = count_of(position.trained);
  const std::uint64_t batches = trained / script_.units;
  SampleCounts& counts = stats_.samples;
  if (batches > counts.applied) stats_.last_applied = stats_.supplied_until = out_.now();
  if (stats_.training && !failure_)
    counts.again.worker += counts.applied - std::min(counts.applied, batches);
  counts.applied = batches;
  stats_.version = position.step;
  findings_.judge(position);
  // While a merge travels, a replica lacks samples that are not owed.
  if (rounds_.is_empty() || !merges(plan_.mode)) {
    stats_.split->owed = count_of(gaps(position.trained, position.step * script_.units));
  }
}

void Training::checkpoint_if_due() {
  if (!stats_.training || snapshots_.is_fetching()) return;
  if (snapshots_.is_due(stats_.version)) {
    snapshots_.want_checkpoint();
    if (plan_.shares.empty()) return snapshots_.write_if_wanted();
    return snapshots_.fetch(copies_.nearest(plan_));
  }
  if (!rounds_.is_empty()) copies_.renew(plan_);
}

// ---- the barrier ----

// A worker that has dropped out of the plan may still have the best replica.
bool Training::is_settled() {
  awaited_.clear();
  if (!rounds_.is_empty()) return false;
  for (const WorkerId worker : members_.present()) {
    const Presence& presence = *members_.find(worker);
    if (presence.standing == Standing::Late || presence.standing == Standing::Follows) continue;
    if (presence.assigned > 0 && !presence.is_idle()) awaited_.insert(worker);
  }
  return awaited_.empty();
}

// Of two replicas that have seen as much, the one that has made no void step is better. One on
// this host costs least to fetch.
std::optional<Training::Lead> Training::find_lead() {
  std::optional<Lead> lead;
  std::tuple<std::uint64_t, bool, std::uint64_t, bool, std::uint64_t, bool> best;
  for (const WorkerId worker : members_.trusted()) {
    const Presence& presence = *members_.find(worker);
    if (!presence.has_replica()) continue;
    const protocol::Position& position = presence.report->position;
    const std::tuple merit(presence.health == Health::Spoiled ? 0 : 1 + count_of(position.trained),
                           presence.report->is_sound && presence.health == Health::Sound,
                           ~position.step, plan_.shares.contains(worker), position.epoch,
                           !members_.is_remote(worker));
    if (lead && merit <= best) continue;
    lead = {position, worker};
    best = merit;
  }
  const std::optional<Replica>& copy = snapshots_.replica();
  // An untrained copy cannot help a script that has passed its first epoch.
  if (copy && 1 + count_of(copy->position.trained) > (lead ? std::get<0>(best) : 1))
    return Lead{copy->position};
  return lead;
}

// True: a spare is better than the lead, and the caller must wait until the coordinator has it.
bool Training::recovers_spare(const std::optional<Lead>& lead) {
  return copies_.recover(lead ? count_of(lead->position.trained) : 0);
}

bool Training::holds(WorkerId worker, const protocol::Position& position, bool with_optimizer) {
  const Presence& presence = *members_.find(worker);
  if (!presence.has_sound_replica()) return false;
  const protocol::Position& own = presence.report->position;
  return own.weights == position.weights && own.step == position.step &&
         own.trained == position.trained &&
         (!with_optimizer || own.optimizer == position.optimizer);
}

void Training::hold_barrier() {
  const std::optional<Lead> lead = find_lead();
  if (recalls_for(lead) || recovers_spare(lead)) return;
  if (!lead) return restart_those_without_replica();
  if (Presence* const best = lead->worker ? members_.find(*lead->worker) : nullptr) {
    best->health = Health::Sound;  // Nothing better is left.
  }
  note_progress(lead->position);
  journal_.move_to(id_of(lead->position));
  std::optional<std::pair<std::uint64_t, std::uint64_t>> loop;
  for (const WorkerId worker : members_.trusted()) {
    const Presence& presence = *members_.find(worker);
    if (!presence.is_willing() || !holds(worker, lead->position, false)) continue;
    const std::pair own(presence.report->epoch, presence.report->until);
    // It is enough that one worker has found the end of a stream.
    const bool is_same_stream = loop && loop->first == own.first && script_.epoch_steps == 0;
    loop = is_same_stream ? std::min(*loop, own) : std::max(loop.value_or(own), own);
  }
  const std::uint64_t trained = count_of(lead->position.trained);
  if (!is_complete_ && !loop && trained > 0 && ended_after_ >= trained) complete(*lead);
  if (!release_departing(*lead, loop.has_value())) return;
  if (lead->worker && members_.find(*lead->worker) == nullptr) return hold_barrier();
  std::tie(epoch_, until_) = loop.value_or(std::pair(lead->position.epoch, 0));
  until_ = std::min(until_, protocol::kMaxSteps);
  const bool is_over = lead->position.step >= until_ && stats_.split->owed == 0;
  const bool is_at_limit = lead->position.step >= sync_points_.limit(until_);
  if (awaits_main(*lead, !loop || is_at_limit || is_complete_)) return;
  if (!loop) return revive(*lead);
  if (serves_main(*lead, is_over || is_complete_)) return;
  is_over || is_complete_ ? end_epoch(*lead) : begin_rounds(*lead);
}

// The scripts that trained have ended. Their processes stay until the model is saved, so the run
// does not know their exit codes.
void Training::complete(const Lead& lead) {
  is_complete_ = true;
  const Presence* const main = members_.find(members_.main());
  if (main == nullptr || !main->is_willing() || main->standing != Standing::Current) return;
  if (lead.position.step >= sync_points_.limit(until_)) return;
  findings_.take({protocol::Finding::Effect::Unchecked, "ended_without_main",
                  cat("another worker's script has ended the training at step ", lead.position.step,
                      ", while the main worker sat out. If that is too early, see its log")});
}

// No replica is left, and these scripts cannot go back to their first epoch.
void Training::restart_those_without_replica() {
  const std::vector<WorkerId> present = members_.trusted();
  if (!std::ranges::all_of(present, [&](WorkerId id) { return members_.find(id)->is_idle(); }))
    return;
  if (present.empty() || members_.await_lost_machine()) return;
  if (!script_.phase.is_first()) {
    failure_ =
        "all workers that trained were lost before the first checkpoint of the script's current "
        "phase. Go on with --resume";
    return;
  }
  const std::string why =
      "all workers that trained were lost before the first checkpoint, so the scripts start again";
  out_.log(Level::Warning, why);
  for (const WorkerId worker : present) {
    out_.send(worker_node(worker), protocol::Expelled{.incarnation = 1, .why = why});
    members_.remove(worker, failure_of(worker_node(worker), FailureCause::Error, why));
    lost(worker);
  }
}

void Training::expel(WorkerId worker, FailureCause cause, const std::string& why) {
  out_.send(worker_node(worker), protocol::Expelled{0, why});
  members_.remove(worker, failure_of(worker_node(worker), cause, why));
  lost(worker);
}

// The coordinator's copy dies with the coordinator. So the scripts that have ended with the last
// model stay until it is saved. Another machine stays only if nobody else does.
bool Training::keeps_the_result(WorkerId worker, const Lead& lead) {
  const auto has_it = [&](WorkerId id) {
    const Presence& presence = *members_.find(id);
    return id != members_.main() && members_.is_trusted(id) && presence.has_ended() &&
           presence.report->is_sound && !presence.is_leaving && presence.has_sound_replica() &&
           lead.position.step > 0 &&
           count_of(presence.report->position.trained) >= count_of(lead.position.trained);
  };
  return has_it(worker) &&
         (!members_.is_remote(worker) || std::ranges::count_if(members_.present(), has_it) == 1);
}

// Lets workers go whose script has ended or was told to leave. False: one of them has the only
// good replica, and must first give it.
bool Training::release_departing(const Lead& lead, bool has_holders) {
  for (const WorkerId worker : members_.present()) {
    const Presence& presence = *members_.find(worker);
    // A worker that comes back may have the last model, so its report comes first.
    if (!presence.report) continue;
    const bool has_ended = presence.report->has_ended;
    const bool is_late = is_complete_ && worker != members_.main();
    if (!presence.is_leaving && !is_late && (!has_ended || worker == members_.main())) continue;
    const bool may_be_last = members_.is_trusted(worker) && holds(worker, lead.position, false) &&
                             (!has_holders || has_ended);
    if (may_be_last && !snapshots_.covers(lead.position)) {
      if (!snapshots_.is_fetching()) snapshots_.fetch(worker);
      if (has_holders) continue;
      return false;
    }
    const bool lingers = has_ended && !presence.is_leaving && presence.report->is_sound &&
                         members_.find(members_.main()) != nullptr && script_.phase.lingers;
    // The main script may wait until it is the last one.
    if (lingers || keeps_the_result(worker, lead)) {
      stats_.workers[worker.value].state = WorkerStats::State::Out;
      continue;
    }
    out_.send(worker_node(worker), protocol::Goodbye{});
    members_.remove(worker, std::nullopt);
    plan_.shares.erase(worker);
    snapshots_.forget(worker);
  }
  return true;
}

// No willing worker has the best replica. One of them gets it, and its loop then says how far the
// epoch goes.
void Training::revive(const Lead& lead) {
  plan_.shares.clear();
  tell_those_behind();
  for (const WorkerId worker : members_.trusted()) {
    const Presence& presence = *members_.find(worker);
    if (!presence.is_willing() || !presence.is_idle() || presence.report->epoch < epoch_) continue;
    if (!has_copy_of(lead)) return;
    plan_ = {.shares = {{worker, script_.units}}, .is_trial = true};
    members_.find(worker)->standing = Standing::Current;
    copies_.restore(worker);
    return;
  }
  recall_all();
}

// True: the barrier waits for the main script.
bool Training::serves_main(const Lead& lead, bool is_epoch_over) {
  using Kind = SyncPoints::Need::Kind;
  const WorkerId id = members_.main();
  const Presence* const main = members_.find(id);
  const bool has_replica = main != nullptr && holds(id, lead.position, false);
  const auto [kind, run_epoch] =
      sync_points_.need({lead.position.step, epoch_, until_, is_epoch_over, has_replica});
  if (kind == Kind::Replica && has_copy_of(lead)) copies_.restore(id);
  if (kind == Kind::EpochOver) tell(id, {main->report->epoch, main->report->until, run_epoch});
  return kind != Kind::Nothing;
}

void Training::end_epoch(const Lead& lead) {
  const std::uint64_t run_epoch = lead.position.step >= until_ ? epoch_ : kAfterTraining;
  for (const WorkerId worker : members_.present()) {
    const Presence& presence = *members_.find(worker);
    if (!presence.is_willing() || !holds(worker, lead.position, false)) continue;
    if (presence.report->epoch > epoch_) continue;  // It is ahead of all trusted workers.
    const bool is_waiting = presence.told != protocol::EpochOver{epoch_, until_, run_epoch};
    if (is_waiting && lead.worker && snapshots_.is_cheap() && !snapshots_.is_fetching() &&
        !snapshots_.covers(lead.position)) {
      snapshots_.fetch(*lead.worker);
    }
    tell(worker, {presence.report->epoch, presence.report->until,
                  presence.report->epoch == epoch_ ? run_epoch : presence.report->epoch});
  }
  tell_those_behind();
}

void Training::begin_rounds(const Lead& lead) {
  // After a takeover there is no plan. A script that has trained its epoch must not pass it.
  for (const WorkerId worker : members_.present()) {
    if (!plan_.shares.empty() || !holds(worker, lead.position, false)) continue;
    const protocol::Report& report = *members_.find(worker)->report;
    if (report.epoch < epoch_) tell(worker, {report.epoch, report.until, report.epoch});
  }
  tell_those_behind();
  if (awaits_followers(lead)) return;
  const std::vector<Candidate> all = candidates(&lead);
  const std::uint64_t step = lead.position.step;
  if (check_.holds_barrier(all, step, epoch_, !takes_over_ || findings_.must_wait())) return;
  if (!check_.plan() && retries_.holds_barrier(all)) return;
  std::optional<Plan> plan = next_plan(all);
  // Only measured steps can justify merges. The check's steps may as well be those.
  std::optional<Plan> likely = plan;
  if (plan && plan->mode == protocol::Mode::Alone && !stats_.training && !situation_.is_exact) {
    Situation together = situation_;
    together.must_split = true;
    likely = choose(together, all, {});
  }
  if (likely && check_.is_due(*likely, step, until_)) {
    // The main script must not run the turns of a check with old weights.
    const WorkerId main = members_.main();
    if (stats_.training && likely->shares.contains(main) && !holds(main, lead.position, false)) {
      if (are_in_epoch(*likely, lead) && has_copy_of(lead)) copies_.restore(main);
      return;
    }
    check_.begin(*likely, all, step);
    plan = next_plan(all);
  }
  if (!plan && check_.cancel()) return begin_rounds(lead);
  if (!plan) recall_all();
  if (!plan || !are_in_epoch(*plan, lead)) return;
  if (sends_to_follow(*plan, lead)) return begin_rounds(lead);
  if (publishes_change(*plan, lead, all)) return;
  std::vector<WorkerId> lacking;
  for (const auto& [worker, share] : plan->shares) {
    if (!holds(worker, lead.position, !merges(plan->mode))) lacking.push_back(worker);
  }
  if (!lacking.empty() && !has_copy_of(lead)) return;
  adopt(std::move(*plan), all);
  for (const WorkerId worker : lacking) {
    feed_merges(worker);
    copies_.restore(worker, merges(plan_.mode));
  }
  if (!is_settled()) return;
  for (const Candidate& each : all) members_.find(each.id)->standing = Standing::Current;
  if (!std::exchange(stats_.training, true)) {
    stats_.phase = Phase::Training;
    speedometer_.begin(out_.now());
    out_.log(Level::Info, cat("training begins at step ", lead.position.step));
  }
  wants_barrier_ = false;
  sync_points_.resume(epoch_, lead.position.step, plan_, script_.units);
  rounds_.begin_at(lead.position, epoch_);
  assign();
}

// A script that is still in the epoch before must first do what follows its loop. Only with merges
// can the others begin meanwhile.
bool Training::are_in_epoch(const Plan& plan, const Lead& lead) {
  for (const auto& [worker, share] : plan.shares) {
    const protocol::Report& report = *members_.find(worker)->report;
    const bool has_weights = holds(worker, lead.position, false);
    if (report.epoch >= epoch_ || (has_weights && merges(plan.mode))) continue;
    tell(worker, {report.epoch, report.until, has_weights ? report.epoch : epoch_});
    awaited_.insert(worker);
  }
  return awaited_.empty();
}

// False: the coordinator must first fetch the replica.
bool Training::has_copy_of(const Lead& lead) {
  if (!lead.worker || (snapshots_.replica() && snapshots_.replica()->position == lead.position))
    return true;
  snapshots_.fetch(*lead.worker);
  awaited_ = {*lead.worker};
  return false;
}

void Training::tell(WorkerId worker, protocol::EpochOver over) {
  Presence& presence = *members_.find(worker);
  if (presence.told && presence.told->epoch == over.epoch && presence.told->until == over.until)
    return;
  presence.told = over;
  out_.send(worker_node(worker), over);
}

void Training::tell_those_behind() {
  for (const WorkerId worker : members_.present()) {
    const Presence& presence = *members_.find(worker);
    if (plan_.shares.contains(worker) || !presence.is_willing() || !presence.is_idle()) continue;
    if (presence.standing == Standing::Follows)
      continue;  // Its replay leads it through the epochs.
    const protocol::Report& report = *presence.report;
    if (report.epoch < epoch_) tell(worker, {report.epoch, report.until, epoch_});
  }
}

// ---- the end ----

// A worker that hangs never settles, so the run fetches the best of the others meanwhile.
bool Training::secure() {
  if (!is_settled() && (stop_mode_ < StopMode::Cancel || snapshots_.is_fetching())) return false;
  guard_.abandon_doubt();
  const std::optional<Lead> lead = find_lead();
  if (recalls_for(lead) || recovers_spare(lead)) return false;
  if (lead && !snapshots_.covers(lead->position)) {
    snapshots_.fetch(*lead->worker);
    return false;
  }
  if (snapshots_.replica()) note_progress(snapshots_.replica()->position);
  if (has_main_ended()) note_early_end();
  return is_settled() || has_main_ended();
}

bool Training::has_lost_the_result(std::uint64_t batches) const {
  const std::optional<Replica>& copy = snapshots_.replica();
  const std::uint64_t expected = std::max(ended_after_.value_or(0), batches * script_.units);
  return copy ? count_of(copy->position.trained) < expected : expected > 0 || stats_.training;
}

}  // namespace paceline::core::lockstep
