#include "paceline/lockstep/coordinator/recovery/catch_up.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

constexpr std::size_t kReplayWindow = 3;  // Maximum number of replayed rounds in flight.
constexpr double kFixedCopySeconds = 0.01;
constexpr double kShortPause = 0.03;    // Seconds that are not worth a second barrier.
constexpr double kCopyMargin = 2;       // A copy is slower while it shares its link and its hosts.
constexpr double kSlowestReplay = 0.8;  // relative to a step of the run
// A recovering worker is near if it lags by one step. The allowed lag grows by one for each this
// many replayed steps. Otherwise a worker that gains slowly would never rejoin.
constexpr std::size_t kReplaysForAStep = 4;

double transfer_seconds(const Snapshots& snapshots, Link link, double bytes) {
  return kFixedCopySeconds + to_seconds(snapshots.cost()) + link.seconds(bytes);
}

}  // namespace

// After merges, the MergeLog has moved a straggler's base already, so one final message is
// enough. But a deadline must allow for a whole replica if a transfer has begun.
double Replication::copy_seconds(WorkerId worker) const {
  if (!merges(run.progress.mode()) || !run.roster.find(worker) || transfers.is_sending(worker))
    return replay.copy_seconds(worker);
  return transfer_seconds(snapshots, run.links.of(worker),
                          job.planner_input.bytes({Compression::Sparse, kFinalBits}));
}

double Replication::recovery_seconds(WorkerId worker) const {
  return job.planner_input.user.merges ? copy_seconds(worker) : replay.recovery_seconds(worker);
}

// ---- estimates of a replay ----

double Replayer::copy_seconds(WorkerId worker) const {
  return transfer_seconds(snapshots_, run_.links.of(worker),
                          kReplicaOverModel * job_.planner_input.float32_bytes);
}

// A replayed step runs the loop's body on the smallest possible part. The next mean is sent
// meanwhile, so the slower of the two sets the time.
double Replayer::replay_seconds(WorkerId worker) const {
  const sync::StepTime time = run_.step_times.of(worker).value_or(sync::StepTime{});
  return std::max(time.of(job_.planner_input.batch.min_part),
                  run_.links.of(worker).seconds(job_.planner_input.bytes(job_.plan.encoding)));
}

bool Replayer::can_catch_up(WorkerId worker) const {
  return replay_seconds(worker) < kSlowestReplay * job_.plan.step_seconds;
}

bool Replayer::prefers_replay(WorkerId worker, std::uint64_t steps) const {
  return static_cast<double>(steps) * replay_seconds(worker) < copy_seconds(worker);
}

double Replayer::recovery_seconds(WorkerId worker) const {
  if (!can_catch_up(worker)) return copy_seconds(worker);
  return std::min(copy_seconds(worker), 2 * replay_seconds(worker));
}

std::uint64_t Replayer::missed_steps(WorkerId worker) const {
  return run_.progress.step() -
         std::min(run_.progress.step(), run_.roster.at(worker).report->position.step);
}

std::size_t Replayer::lag(const Recovery& recovery) const {
  return journal_.lag(recovery.replica.value_or(ReplicaId{})).value_or(0) + recovery.rounds.size();
}

double Replayer::seconds_left(WorkerId worker) const {
  return static_cast<double>(lag(recoveries_.at(worker))) * replay_seconds(worker);
}

bool Replayer::is_near(WorkerId worker) const {
  const Recovery& its = recoveries_.at(worker);
  const bool is_loading = its.replayed == 0 && !its.rounds.empty();
  if (!its.replica || is_loading) return false;
  return lag(its) <= 1 + its.replayed / kReplaysForAStep || !can_catch_up(worker);
}

bool Replayer::needs_means() const {
  return is_possible() && std::ranges::any_of(run_.roster.behind(), [&](WorkerId worker) {
           const std::uint64_t steps = missed_steps(worker) + 1;
           return recoveries_.contains(worker) ||
                  (steps <= journal_.capacity() && prefers_replay(worker, steps));
         });
}

// The planner changes its workers only for a clear gain. A straggler that comes back should not
// have to pass that test, so it counts as a member of the current plan.
void Replayer::expect_stragglers(std::span<const Candidate> candidates, Plan& current) const {
  if (!is_possible()) return;
  for (const Candidate& candidate : candidates) {
    if (!job_.planner_input.late.contains(candidate.id)) continue;
    current.shares.try_emplace(candidate.id, 0);
    if (current.mode == protocol::Mode::Alone) current.mode = protocol::Mode::Synchronous;
  }
}

// ---- recovering workers ----

std::optional<ReplicaId> Replayer::replay_start(WorkerId worker) const {
  const Member& member = run_.roster.at(worker);
  const ReplicaId own = id_of(member.report->position);
  const auto steps = member.has_healthy_replica() ? journal_.lag(own) : std::nullopt;
  return steps && prefers_replay(worker, *steps) ? std::optional(own) : std::nullopt;
}

bool Replayer::can_recover(WorkerId worker) const {
  if (!is_possible() || run_.roster.at(worker).state == MemberState::NeedsCopy) return false;
  if (replay_start(worker)) return true;
  // The journal must hold the steps that the others make during the copy.
  const double copy = copy_seconds(worker);
  return can_catch_up(worker) && copy >= kShortPause + recovery_seconds(worker) &&
         kCopyMargin * copy < static_cast<double>(journal_.capacity()) * job_.plan.step_seconds;
}

std::string Replayer::obstacle(WorkerId worker) const {
  const Member& member = run_.roster.at(worker);
  if (!is_possible()) return "the workers merge";
  if (member.state == MemberState::NeedsCopy) return "it has failed to catch up meanwhile";
  if (member.health != Health::Healthy) return "its weights are wrong";
  if (!member.has_replica()) return "its script has passed an epoch without training it";
  const std::optional<std::size_t> steps = journal_.lag(id_of(member.report->position));
  if (!steps) {
    return cat("the journal lacks steps since its step ", member.report->position.step,
               ": they were too many, made alone, or not worth keeping");
  }
  if (prefers_replay(worker, *steps)) return "the others cannot train until it has the replica";
  return cat("each of ", *steps, " steps would take ", fixed(replay_seconds(worker), 3),
             " s, and the transfer ", fixed(copy_seconds(worker), 3), " s");
}

void Replayer::recover(WorkerId worker) {
  PACELINE_CHECK(can_recover(worker), "a worker that has failed to recover gets a copy");
  const Recovery& recovery = recoveries_[worker] = {replay_start(worker)};
  run_.metrics.set_state(worker, Metrics::State::CatchingUp);
  run_.out.log(core::Level::Info,
               cat("worker ", worker, " catches up from ",
                   recovery.replica ? "the means that it has missed" : "a copy"));
}

CatchUpStep Replayer::next(WorkerId id) {
  if (!recoveries_.contains(id)) return CatchUpStep::Wait;
  const Member& member = run_.roster.at(id);
  if (member.state != MemberState::Replays || !member.is_available()) return CatchUpStep::Fail;
  Recovery& recovery = recoveries_.at(id);
  return recovery.replica ? next_for_replay(id, recovery) : next_for_copy(id, recovery);
}

CatchUpStep Replayer::next_for_copy(WorkerId worker, Recovery& recovery) {
  using enum CatchUpStep;
  if (snapshots_.is_fetching()) return Wait;
  if (!std::exchange(recovery.has_fetched, true)) {
    if (!job_.plan.shares.empty()) snapshots_.fetch(transfers_.nearest());
    return snapshots_.is_fetching() ? Wait : Fail;
  }
  const std::optional<Replica>& copy = snapshots_.replica();
  if (!copy || copy->position.epoch != run_.roster.at(worker).report->epoch) return Fail;
  if (journal_.lag(id_of(copy->position))) return Copy;
  // The journal gets a step only when all workers have reported it.
  return copy->position.step == run_.progress.step() && !job_.plan.shares.empty() ? Wait : Fail;
}

CatchUpStep Replayer::next_for_replay(WorkerId worker, Recovery& recovery) {
  using enum CatchUpStep;
  const protocol::Report& report = *run_.roster.at(worker).report;
  std::erase_if(recovery.rounds, [&](std::uint64_t round) { return round <= report.released; });
  if (recovery.replayed == 0 && !recovery.rounds.empty()) return Wait;  // It loads its copy.
  const bool has_strayed = recovery.rounds.empty() ? id_of(report.position) != recovery.replica
                                                   : !journal_.lag(id_of(report.position));
  const std::optional<std::size_t> steps = journal_.lag(*recovery.replica);
  if (has_strayed || !steps) return Fail;
  return *steps > 0 && recovery.rounds.size() < kReplayWindow ? Replay : Wait;
}

void Replayer::await_copy(WorkerId worker, std::uint64_t round) {
  recoveries_.at(worker) = {id_of(snapshots_.replica()->position), {round}};
}

void Replayer::send_step(WorkerId worker, std::uint64_t round) {
  Recovery& its = recoveries_.at(worker);
  its.rounds.push_back(round);
  its.replica = journal_.replay(*its.replica, worker, round, run_.out);
  ++its.replayed;
  run_.metrics.count_replayed_step(worker);
}

}  // namespace paceline::lockstep
