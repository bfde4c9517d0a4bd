#include "paceline/core/lockstep/coordinator/members.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/failures.h"
#include "paceline/core/memory_limit.h"

namespace paceline::core::lockstep {
namespace {

constexpr double kTwoHeartbeats = 1.1;  // seconds
constexpr Duration kNameSilence = std::chrono::seconds(3);
constexpr std::size_t kFirstProbe = 8U << 10U;    // bytes
constexpr std::size_t kLeastProbe = 512U << 10U;  // A link may let a short burst pass at once.
constexpr std::size_t kLargestProbe = 8U << 20U;
constexpr double kLongProbe = 0.2;  // seconds
constexpr double kVeryLongProbe = 3;
constexpr double kSuddenSlowdown = 3;  // Ratio of two probes' seconds for each byte.
constexpr double kQueuedSeconds = 0.25;
constexpr Duration kLongestWaitForProbe = std::chrono::seconds(5);
constexpr std::uint64_t kStepsOnTrial = 10;
constexpr double kLeastPause = 20;      // seconds between two trials of a worker
constexpr double kPauseOverTrial = 50;  // So trials take a fiftieth of the time at most.
constexpr std::uint32_t kMaxDoublings = 4;

}  // namespace

Members::Members(Machines machines, std::uint64_t term, const Timeouts& timeouts, Outbox& out,
                 RunStats& stats, BufferPool& pool)
    : machines_(std::move(machines)),
      timeouts_(timeouts),
      out_(out),
      stats_(stats),
      pool_(pool),
      round_(first_incarnation(term)) {
  resize();
  for (WorkerStats& worker : stats.workers) worker.state = WorkerStats::State::Out;
  for (const WorkerId worker : machines_.present_workers()) {
    Member& member = members_[worker.value];
    member.is_awaited = (term > 0 && is_trusted(worker)) || !is_remote(worker);
    member.is_gone = !member.is_awaited;
  }
  if (!std::ranges::all_of(machines_.all(), &Machine::is_present)) grace_ = {timeouts_.workers};
}

void Members::resize() {
  members_.resize(std::max<std::size_t>(machines_.ranks(), stats_.workers.size()));
  stats_.workers.resize(members_.size());
}

Machines::Change Members::update(std::vector<Machine> machines) {
  Machines::Change change = machines_.update(std::move(machines));
  resize();
  return change;
}

void Members::settle(const Machines::Change& change) {
  for (const WorkerId worker : change.gone) {
    if (!members_[worker.value].is_gone) grace_ = {timeouts_.workers};
    members_[worker.value].is_awaited = false;
    members_[worker.value].is_gone = true;
  }
  for (const WorkerId worker : change.fresh) {
    give_up(worker);
    members_[worker.value] = {};
    stats_.workers[worker.value].limit = 0;
  }
}

Presence* Members::find(WorkerId worker) {
  if (worker.value >= size()) return nullptr;
  std::optional<Presence>& presence = members_[worker.value].presence;
  return presence ? &*presence : nullptr;
}

std::vector<WorkerId> Members::present() const {
  std::vector<WorkerId> found;
  for (WorkerId id{0}; id.value < size(); ++id.value) {
    if (members_[id.value].presence) found.push_back(id);
  }
  return found;
}

bool Members::is_trusted(WorkerId worker) const {
  const Machine* const machine = machines_.of(worker);
  return machine != nullptr && machine->is_trusted;
}

std::vector<WorkerId> Members::trusted() const {
  std::vector<WorkerId> found = present();
  std::erase_if(found, [&](WorkerId id) { return !is_trusted(id); });
  return found;
}

std::vector<WorkerId> Members::behind() const {
  std::vector<WorkerId> found = present();
  std::erase_if(found, [&](WorkerId id) {
    return members_[id.value].presence->standing == Standing::Current;
  });
  return found;
}

// ---- who comes and goes ----

void Members::enroll(WorkerId worker, const protocol::Enroll& script) {
  Member& member = members_[worker.value];
  if (member.absence && member.absence->process_id == script.process_id) member.absence.reset();
  give_up(worker);
  member.presence = Presence{script};
  member.is_gone = false;
  stats_.workers[worker.value].state = WorkerStats::State::Waiting;
  out_.log(Level::Info, cat("worker ", worker, " is in"));
  member.link = Link{};
  if (is_remote(worker)) measure_link(worker);
}

void Members::remove(WorkerId worker, std::optional<Failure> failure) {
  Member& member = members_[worker.value];
  if (!member.presence) return;
  const std::optional<protocol::Report>& report = member.presence->report;
  const bool stays_until_end = report && report->has_ended && report->is_sound;
  if (member.presence->standing == Standing::Late && failure &&
      failure->cause == FailureCause::Connection) {
    member.absence = {*failure, member.presence->script.process_id};
  }
  member.presence.reset();
  member.probing.reset();
  member.probe_by.reset();
  member.is_awaited = member.is_awaited && failure && !is_remote(worker);
  member.is_gone = member.is_gone || (!failure && is_remote(worker));
  last_present_ = out_.now();
  WorkerStats& stats = stats_.workers[worker.value];
  // The summary names the workers that sat out until the end.
  if (failure || !stays_until_end || stats.state != WorkerStats::State::SitsOut) {
    stats.state = WorkerStats::State::Out;
  }
  stats.share = 0;
  if (failure && !member.absence) note(std::move(*failure));
}

void Members::give_up(WorkerId worker) {
  if (auto absence = std::exchange(members_[worker.value].absence, std::nullopt))
    note(std::move(absence->failure));
}

// The agent tells the user of processes that end, but it does not see those of other hosts.
void Members::note(Failure failure) {
  failure.at = stats_.training ? out_.now() - stats_.started : Time{};
  failure.at_step = stats_.workers[failure.node.index].steps;
  const bool is_news = is_remote({failure.node.index}) || failure.cause == FailureCause::Silence;
  out_.log(is_news ? Level::Warning : Level::Info,
           cat(to_string(failure.node), " is out: ", failure.text));
  add_failure(stats_, std::move(failure));
}

// A broken link and the death behind it are one failure.
void Members::died(const ProcessDied& died) {
  give_up({died.node.index});
  Member& member = members_[died.node.index];
  member.is_gone = !died.returns;
  member.is_awaited = member.is_awaited && died.returns;
  if (died.signal == 0 && died.exit_code == 0) return;
  lower_memory_limit(stats_, out_, died);
  Failure failure = failure_of(died);
  const auto known = std::find_if(stats_.failures.rbegin(), stats_.failures.rend(),
                                  [&](const Failure& other) { return other.node == died.node; });
  if (known != stats_.failures.rend() && absorbs(*known, failure)) return;
  if (known == stats_.failures.rend() || known->cause == FailureCause::Hang ||
      known->cause == FailureCause::Signal || known->cause == FailureCause::Exit ||
      known->cause == FailureCause::Memory) {
    return note(std::move(failure));
  }
  failure.at = known->at;
  failure.at_step = known->at_step;
  if (known->cause == FailureCause::Error) failure.text = known->text;
  *known = std::move(failure);
}

std::vector<WorkerId> Members::silent(double bytes) {
  const Time now = out_.now();
  const bool was_frozen = !ticked_ || now - *ticked_ > kFrozen;
  if (!was_frozen) grace_.left -= std::min(grace_.left, now - *ticked_);
  ticked_ = now;
  // A main script that cannot train may still validate and save, long after the others have ended.
  // After a `break` it does so with a round open.
  const Presence* const own = find(main());
  const bool is_main_busy =
      own != nullptr && own->report && (own->has_left_loop() || !own->is_idle());
  if (was_frozen || can_train() || is_main_busy) last_present_ = now;
  for (WorkerId id{0}; id.value < size(); ++id.value) {
    if (now - members_[id.value].heard >= kLongestStall) give_up(id);
  }
  std::vector<WorkerId> found;
  for (const WorkerId worker : present()) {
    Member& member = members_[worker.value];
    if (was_frozen) member.heard = now;
    const Duration transfer = from_seconds(member.link ? 2 * member.link->seconds(bytes) : 0);
    const Duration silence = now - member.heard - transfer;
    if (member.presence->standing == Standing::Late && silence < kLongestStall) continue;
    if (silence > timeouts_.silence) found.push_back(worker);
    if (std::exchange(member.is_named, silence > kNameSilence) || !member.is_named) continue;
    out_.log(Level::Warning, cat("worker ", worker, " has said nothing for ",
                                 fixed(to_seconds(now - member.heard), 0), " s"));
  }
  return found;
}

bool Members::is_quiet(WorkerId worker, std::size_t bytes) const {
  return to_seconds(out_.now() - members_[worker.value].heard) >
         kTwoHeartbeats + 2 * link(worker).seconds(static_cast<double>(bytes));
}

bool Members::can_train() const {
  const auto is_out = [&](WorkerId id) {
    const Presence& presence = *members_[id.value].presence;
    return presence.is_benched || presence.has_ended();
  };
  if (std::ranges::all_of(trusted(), is_out)) return false;
  return covers_a_batch() || std::ranges::any_of(members_, [](const Member& member) {
           return member.presence && !member.presence->is_benched &&
                  !member.presence->has_ended() && member.presence->script.has_passes;
         });
}

bool Members::covers_a_batch() const {
  sync::Batching batch;
  std::vector<sync::Capability> workers;
  for (const WorkerId worker : present()) {
    const Member& member = members_[worker.value];
    if (member.presence->is_benched || member.presence->is_leaving) continue;
    if (member.presence->has_ended()) continue;
    const protocol::Enroll& script = member.presence->script;
    batch = batching_of(script, stats_.split ? stats_.split->rule : protocol::PartRule{});
    if (!is_trusted(worker) && script.units < 2 * batch.least) continue;
    if (script.capacity >= script.units) return true;
    workers.push_back({{0, 1}, script.capacity});
  }
  return sync::divide(batch, workers).has_value();
}

std::vector<WorkerId> Members::awaited() const {
  std::vector<WorkerId> found;
  for (WorkerId id{0}; id.value < size(); ++id.value) {
    const Member& member = members_[id.value];
    if (member.is_awaited && !(member.presence && member.presence->report)) found.push_back(id);
  }
  return found;
}

bool Members::is_deserted() const {
  for (WorkerId id{0}; id.value < size(); ++id.value) {
    if (is_trusted(id) && (!members_[id.value].is_gone || members_[id.value].presence))
      return false;
  }
  return true;
}

bool Members::await_lost_machine() {
  if (grace_.left == Duration{}) return false;
  if (!std::exchange(grace_.is_announced, true)) {
    out_.log(Level::Warning,
             cat("the machines that are left cannot go on; waiting up to ",
                 fixed(to_seconds(grace_.left), 0), " s for a lost one to come back"));
  }
  return true;
}

// ---- measurements ----

// After a takeover the whole run stands still, so the awaited workers do not wait for their turn.
void Members::measure_link(WorkerId worker) {
  Member& member = members_[worker.value];
  member.link.reset();
  member.probe_by = out_.now() + (member.is_awaited ? Duration{} : kLongestWaitForProbe);
  start_probes();
}

// The workers take turns. Probes that share the coordinator's link make some of the equal links
// seem far slower than the others, and those hosts would get no slice of an exchange.
void Members::start_probes() {
  bool is_busy =
      std::ranges::any_of(members_, [](const Member& each) { return each.probing.has_value(); });
  for (const WorkerId worker : present()) {
    std::optional<Time>& by = members_[worker.value].probe_by;
    if (!by || (is_busy && out_.now() < *by)) continue;
    by.reset();
    probe(worker, {});
    is_busy = true;
  }
}

void Members::probe(WorkerId worker, Probing probing) {
  probing.number = ++probes_;
  probing.sent = out_.now();
  members_[worker.value].probing = probing;
  const MutablePayload payload = probing.bytes > 0 ? pool_.take(probing.bytes) : nullptr;
  if (payload) std::ranges::fill(payload->bytes(), std::byte{0});
  out_.send(worker_node(worker), protocol::Probe{probes_}, payload);
}

void Members::repeat_probes() {
  for (const WorkerId worker : present()) {
    if (members_[worker.value].probing) probe(worker, {});
  }
}

// The probes grow until one takes long enough to show the bandwidth. Each goes down and then up.
// A sudden slowdown needs another probe, because the worker may only have been busy.
void Members::take(WorkerId worker, const protocol::Probe& answer, std::size_t model_bytes) {
  Member& member = members_[worker.value];
  if (!member.probing || member.probing->number != answer.number) return;
  const Probing last = *std::exchange(member.probing, std::nullopt);
  const double seconds = to_seconds(out_.now() - last.sent);
  if (last.bytes == 0) return probe(worker, {kFirstProbe, seconds, 0, seconds});
  const double round_trip = std::min(last.round_trip, seconds);
  const double transfer = seconds - round_trip;
  const bool is_short = transfer < (last.bytes == kFirstProbe ? kVeryLongProbe : kLongProbe);
  const bool is_sudden =
      last.previous_bytes > 0 &&
      transfer * static_cast<double>(last.previous_bytes) >
          kSuddenSlowdown * (last.previous_seconds - round_trip) * static_cast<double>(last.bytes);
  if (is_short ? last.bytes < std::clamp(model_bytes, kLeastProbe, kLargestProbe)
               : is_sudden && last.bytes < kLargestProbe) {
    const std::size_t next = std::min((transfer < kLongProbe ? 4 : 2) * last.bytes, kLargestProbe);
    return probe(worker, {next, round_trip, last.bytes, seconds});
  }
  // A burst shortens two probes by the same time, so their difference is free of it.
  const double added = static_cast<double>(last.bytes - last.previous_bytes);
  const double per_byte = std::max(transfer / static_cast<double>(last.bytes),
                                   (seconds - last.previous_seconds) / added) /
                          2;
  member.link = {round_trip, std::max(per_byte, Link{}.seconds_per_byte)};
  out_.log(Level::Info,
           cat("the link of worker ", worker, " has a round trip of ", fixed(1e3 * round_trip, 1),
               " ms and carries ", fixed(8e-6 / member.link->seconds_per_byte, 2), " Mbit/s"));
  start_probes();
}

// The window keeps the link full. A larger one would only make heartbeats and means wait longer.
std::uint64_t Members::window_bytes(WorkerId worker) const {
  const Link own = link(worker);
  return static_cast<std::uint64_t>((2 * own.round_trip + kQueuedSeconds) / own.seconds_per_byte);
}

void Members::observe(WorkerId worker, const protocol::Report& report, std::uint64_t steps,
                      Traffic way) {
  Member& member = members_[worker.value];
  const double seconds = std::min(1e-9 * static_cast<double>(report.step_nanoseconds), 1e6);
  WorkerStats& stats = stats_.workers[worker.value];
  stats.steps += steps;
  stats.compute = from_seconds(seconds);
  stats.busy += from_seconds(seconds * static_cast<double>(std::min<std::uint64_t>(steps, 1000)));
  if (report.units == 0) return;
  member.overheads[way].add(to_seconds(duration_of(report.overhead_nanoseconds)));
  for (std::uint64_t i = 0; i < std::min<std::uint64_t>(steps, 3); ++i) {
    member.timer.observe(report.units, std::max(seconds, 1e-6));
  }
  member.presence->resizes.observe(report.units, std::max<std::uint64_t>(steps, 1), seconds,
                                   to_seconds(duration_of(report.round_nanoseconds)));
  member.steps += steps;
  if (std::exchange(member.units, report.units) == report.units || steps > 1) {
    member.largest_part = std::max(member.largest_part, report.units);
  }
}

void Members::forget_step_times() {
  for (Member& member : members_) {
    member.timer = {};
    member.overheads.clear();
    member.steps = member.units = member.largest_part = member.trials = 0;
    member.out_since.reset();
  }
}

std::optional<Candidate> Members::candidate(WorkerId worker, const sync::Batching& batch) const {
  const Member& member = members_[worker.value];
  if (!member.link) return std::nullopt;
  Candidate candidate{.id = worker,
                      .time = member.timer.model(),
                      .is_on_trial = member.steps < kStepsOnTrial,
                      .capacity = member.presence->script.capacity,
                      .link = *member.link,
                      .is_remote = is_remote(worker),
                      .largest_part = member.largest_part};
  candidate.is_trusted = is_trusted(worker);
  candidate.keeps_pace = member.presence->keeps_pace && member.trials == 0;
  for (const auto& [way, seconds] : member.overheads) candidate.overheads[way] = seconds.value();
  candidate.resize_seconds = member.presence->resizes.seconds();
  candidate.sizes = member.presence->resizes.sizes();
  // Several passes run the script's loop more often than alone, so they are the last resort.
  if (member.presence->script.has_passes && !covers_a_batch()) candidate.capacity = batch.samples;
  if (member.steps > 0 && member.units > 0) {
    candidate.last_per_sample =
        to_seconds(stats_.workers[worker.value].compute) / static_cast<double>(member.units);
  }
  // The time of the least part may be mostly fixed. Only a larger part can show that.
  const bool knows_only_least = candidate.time && candidate.time->fixed == 0 &&
                                member.units >= batch.least && member.units <= batch.small_part() &&
                                2 * batch.least <= batch.samples;
  if (candidate.is_on_trial && knows_only_least) {
    const double half = candidate.time->of(member.units) / 2;
    candidate.time = {half, half / static_cast<double>(member.units)};
  }
  return candidate;
}

bool Members::renew_trials(const Plan& plan, const Situation& situation) {
  bool has_renewed = false;
  for (const WorkerId worker : present()) {
    Member& member = members_[worker.value];
    if (plan.shares.contains(worker) || member.presence->standing != Standing::Current) {
      member.out_since.reset();
      if (member.steps > 10 * kStepsOnTrial) member.trials = 0;
      continue;
    }
    if (!member.link) continue;
    if (!member.out_since) member.out_since = out_.now();
    if (member.timer.model()) member.steps = kStepsOnTrial;  // Its trial is over.
    const double step = member.timer.model().value_or(sync::StepTime{}).of(situation.batch.least);
    const double trial = 3 * step + 8 * member.link->seconds(situation.float32_bytes);
    const double pause = std::max(kLeastPause, kPauseOverTrial * trial) * (1U << member.trials);
    if (to_seconds(out_.now() - *member.out_since) < pause) continue;
    member.timer = {};
    member.overheads.clear();
    member.steps = member.largest_part = 0;
    member.out_since = out_.now();
    member.trials = std::min(member.trials + 1, kMaxDoublings);
    if (is_remote(worker)) measure_link(worker);
    has_renewed = true;
  }
  return has_renewed;
}

}  // namespace paceline::core::lockstep
