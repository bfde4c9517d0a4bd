#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"

// sync.local_steps = "auto": before training each worker computes and pushes a gradient or two that
// nobody applies. From the times that this takes, the coordinator chooses how often workers merge.
// While training, workers say how long they wait for the network, and where a policy calls them in,
// the coordinator follows.
namespace paceline::core {
namespace {

constexpr double kMaxWaiting = 0.03;  // of the time, for the network
constexpr std::uint64_t kFewestMerges =
    150;  // fewer cost accuracy (docs/explanation/local-steps.md)
constexpr Duration kShort =
    std::chrono::seconds(5);  // then the first try, which is cold, is repeated
// For a run without a budget, of which only the length of an epoch is known.
constexpr std::uint64_t kFewestMergesAnEpoch = 15;
constexpr std::uint64_t kMaxAutoSteps = 500;
// The number of local steps is looked at after so many rounds, and so long.
constexpr std::uint64_t kRoundsAWindow = 8;
constexpr Duration kWindow = std::chrono::milliseconds(500);
constexpr Duration kForget = std::chrono::minutes(1);  // that so many were too few

std::string_view what_helps(Compression compression) {
  if (compression == Compression::LowRank) return "A longer run helps";
  return compression == Compression::Int8 ? "A longer run or sync.compression = \"lowrank\" helps"
                                          : "A longer run or sync.compression = \"int8\" helps";
}

}  // namespace

void Coordinator::rehearse() {
  state_ = State::Rehearsing;
  stats_.phase = Phase::Starting;
  rehearsed_since_ = now_;
  protocol::Decide decide;
  end_rehearsal(decide);
  std::vector<WorkerId> released;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    const WorkerId id{w};
    if (!roster_.is_ready(id)) continue;
    const std::optional<Batch> batch = lease(id);
    if (!batch) break;  // those before are enough
    WorkerState& worker = workers_[w];
    stats_.workers[w].compute = {};
    const Incarnation life = roster_.incarnation(id);
    worker.place = Place::Released;
    worker.lease = {life, worker.next_step, batch->begin, batch->count, batch->count};
    worker.rehearsal = Rehearsal{.batch = *batch, .held = ServerSet(options_.servers)};
    decide.recipients.push_back({worker_node(id), life, worker.next_step});
    released.push_back(id);
  }
  issue(std::move(decide));
  for (const WorkerId id : released) send_lease(id);
}

// Nothing of it stays, but for the number of each worker's next step.
void Coordinator::end_rehearsal(protocol::Decide& decide) {
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    WorkerState& worker = workers_[w];
    if (!worker.rehearsal) continue;
    ledger_.give_back(worker.rehearsal->batch);
    worker.rehearsal.reset();
    const PushId push{{w}, worker.lease.incarnation, worker.lease.step};
    decide.drop.push_back(push);
    send(worker_node({w}), protocol::Dropped{push});
    if (std::exchange(worker.place, Place::Out) == Place::Released) ++worker.next_step;
  }
  ledger_.begin_superstep();
}

void Coordinator::rehearsed(const protocol::Held& held, std::uint32_t server) {
  WorkerState& worker = workers_[held.push.worker.value];
  const bool is_its = worker.place == Place::Released && worker.rehearsal &&
                      held.push.step == worker.lease.step &&
                      held.push.incarnation == worker.lease.incarnation;
  if (!is_its || worker.rehearsal->took) return;
  worker.rehearsal->held.insert(server);
  if (worker.rehearsal->held.has_all()) worker.rehearsal->took = now_ - rehearsed_since_;
  choose_if_rehearsed();
}

// Called after each event that may have been the last one. Who is gone is not waited for.
void Coordinator::choose_if_rehearsed() {
  if (state_ != State::Rehearsing) return;
  const Duration waited = now_ - rehearsed_since_;
  double rate = 0;  // steps of all in a second
  double exchange = 0;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    const WorkerState& worker = workers_[w];
    if (worker.place != Place::Released || !roster_.is_ready(WorkerId{w})) continue;
    const Duration computed = stats_.workers[w].compute;
    const bool is_late = waited >= options_.start_deadline;
    if (!is_late && !(worker.rehearsal->took && computed > Duration{})) return;
    if (computed == Duration{}) continue;
    const double seconds = std::max(to_seconds(computed), 1e-6);
    rate += 1 / seconds;
    exchange = std::max(exchange, to_seconds(worker.rehearsal->took.value_or(waited)) - seconds);
  }
  if (rate > 0 && !std::exchange(is_warm_, true) && waited < kShort) return rehearse();
  if (rate > 0 || roster_.ready_count() > 0) return choose_local_steps(rate, exchange);
  protocol::Decide decide;  // all are gone
  end_rehearsal(decide);
  issue(std::move(decide));
  state_ = State::Starting;
}

// rate: steps that all workers make in a second; 0: none could be made. exchange: seconds for a
// push and a fetch, when all do it at once.
void Coordinator::choose_local_steps(double rate, double exchange) {
  protocol::Decide decide;
  end_rehearsal(decide);
  issue(std::move(decide));
  // Where workers are called in, a round lasts as long as the average step says. Else the slowest
  // makes all its steps.
  Duration slowest{};
  for (const WorkerStats& worker : stats_.workers) slowest = std::max(slowest, worker.compute);
  const bool calls = options_.policy_for(2)->calls();
  const double step = rate == 0 ? 1 : calls ? roster_.ready_count() / rate : to_seconds(slowest);
  const double most = static_cast<double>(most_local_steps());
  // In the background an exchange may take as long as the steps until the merged model is taken in:
  // those of a round, or of half a round where workers count them.
  const double needed = options_.background ? (calls ? 1.1 : 2.2) * exchange / step
                                            : exchange * (1 - kMaxWaiting) / kMaxWaiting / step;
  const bool is_free = exchange / (exchange + step) <= kMaxWaiting;
  const double chosen =
      is_free ? 1 : std::min(std::max(std::ceil(needed), 2.0), std::max(most, 1.0));
  local_steps_ = static_cast<std::uint64_t>(std::max(chosen, 1.0));
  std::string why = cat("a step takes ", fixed(1e3 * step, 1), " ms, a push and a fetch ",
                        fixed(1e3 * exchange, 1), " ms");
  const bool is_limited = !is_free && std::max(std::ceil(needed), 2.0) > most;
  if (is_limited) {
    why += cat("; the network is the limit: ", fixed(std::max(std::ceil(needed), 2.0), 0),
               " local steps would hide it, but then the run would have fewer than ", kFewestMerges,
               " merges. ", what_helps(options_.compression));
  }
  log(is_limited ? Level::Warning : Level::Info,
      cat("local steps between two merges: ", local_steps_, "; ", why));
  stats_.local_steps = local_steps_;
  stats_.local_steps_reason = std::move(why);
  is_chosen_ = true;
  state_ = State::Starting;
  policy_ = options_.policy_for(local_steps_);
  if (!has_local_steps()) return start_if_ready();
  // Servers and workers change their rules, and the workers come in anew.
  waits_since_ = now_;
  roster_.use_optimizers(options_.outer, options_.optimizer);
  for (std::uint32_t s = 0; s < options_.servers; ++s) configure(s);
  for (const WorkerId id : roster_.members()) {
    send(worker_node(id), protocol::Expelled{roster_.incarnation(id), "the run makes local steps"});
    roster_.leave(id);
  }
}

// So many leave enough merges in the run, or in an epoch. Rounds may be longer than planned: then
// those that are left are shorter.
std::uint64_t Coordinator::most_local_steps() const {
  const std::uint64_t whole = std::max<std::uint64_t>(whole_superstep(), 1);
  if (options_.samples == 0) return roster_.dataset_size() / kFewestMergesAnEpoch / whole;
  const std::uint64_t due = kFewestMerges - std::min(kFewestMerges - 1, stats_.version);
  const std::uint64_t left = options_.samples - std::min(options_.samples, stats_.samples);
  return std::min(options_.samples / kFewestMerges, left / due) / whole;
}

// ---- while training ----

bool Coordinator::adapts_local_steps() const {
  return options_.local_steps == 0 && has_local_steps() && policy_->calls();
}

void Coordinator::note_waiting(WorkerId id, const protocol::Progress& progress) {
  // The worker has waited for a coordinator, or for the end of an epoch. More steps would not help.
  if (std::exchange(workers_[id.value].was_idle, false)) return;
  constexpr std::uint64_t kMax = std::uint64_t{1} << 40U;  // of a step that counts, 18 minutes
  window_.worked += Duration{std::min(progress.compute_nanoseconds, kMax)};
  window_.waited += Duration{std::min(progress.waited_nanoseconds, kMax)};
}

// Looks for the smallest number of local steps with which workers hardly wait for the network.
// After a minute it forgets what it has tried, because the network may have changed.
void Coordinator::adapt_local_steps() {
  if (!adapts_local_steps() || window_.rounds < kRoundsAWindow || now_ - window_.since < kWindow) {
    return;
  }
  const Window window = std::exchange(window_, {.since = now_});
  const Duration total = window.worked + window.waited;
  if (total == Duration{}) return;
  const double waiting = to_seconds(window.waited) / to_seconds(total);
  if (now_ - tried_.at > kForget) tried_ = {};
  const bool has_grown = std::exchange(tried_.is_new, false);
  const bool has_helped =
      waiting < 0.85 * tried_.waiting || 1 - waiting > 1.1 * (1 - tried_.waiting);
  std::uint64_t next = local_steps_;
  if (waiting > kMaxWaiting && has_grown && !has_helped) {  // workers wait for something else
    next = std::exchange(tried_.too_few, 0);
    tried_.is_in_vain = true;
  } else if (waiting > kMaxWaiting && !tried_.is_in_vain) {
    tried_ = {.at = now_, .too_few = local_steps_, .waiting = waiting, .is_new = true};
    next += (local_steps_ + 1) / 2;
  } else if (waiting < kMaxWaiting / 2 && local_steps_ > tried_.too_few) {
    next = std::max(local_steps_ - (local_steps_ + 7) / 8, tried_.too_few + 1);
  }
  const std::uint64_t most = std::min(most_local_steps(), kMaxAutoSteps);
  const bool is_limited = next > most && waiting > kMaxWaiting && options_.samples > 0;
  if (is_limited && !std::exchange(is_limited_, true)) {
    log(Level::Warning,
        cat("the network is the limit: workers wait ", fixed(100 * waiting, 1),
            " % of the time for it. More than ", most, " local steps would leave too few merges. ",
            what_helps(options_.compression)));
  }
  next = std::clamp<std::uint64_t>(next, 2, std::max<std::uint64_t>(most, 2));
  if (next == local_steps_) return;
  stats_.local_steps_reason =
      cat("workers waited ", fixed(100 * waiting, 1), " % of the time for the network",
          is_limited ? "; the network is the limit: more would leave too few merges" : "");
  log(Level::Info, cat("local steps between two merges: ", next, " instead of ", local_steps_, "; ",
                       stats_.local_steps_reason));
  stats_.local_steps = local_steps_ = next;
  feed(sync::Planned{next});
}

}  // namespace paceline::core
