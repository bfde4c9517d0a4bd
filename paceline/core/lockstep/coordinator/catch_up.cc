#include "paceline/core/lockstep/coordinator/catch_up.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::size_t kReplayWindow = 3;  // Most rounds on their way to a follower.
constexpr double kFixedCopySeconds = 0.01;
constexpr double kShortPause = 0.03;    // Seconds that are not worth a second barrier.
constexpr double kSlowestReplay = 0.8;  // relative to a step of the run
// Replayed steps for each further step of lag that counts as near. So a slow follower arrives too.
constexpr std::size_t kReplaysForAStep = 4;

double transfer_seconds(const Snapshots& snapshots, Link link, double bytes) {
  return kFixedCopySeconds + to_seconds(snapshots.cost()) + link.seconds(bytes);
}

}  // namespace

const CatchUp& Recovery::catch_up() const {
  if (merges(run.progress.mode())) return merging;
  return replay;
}

// A replica that is on its way may be whole.
double MergeCatchUp::copy_seconds(WorkerId worker) const {
  const double bytes = run_.roster.find(worker) != nullptr && !transfers_.is_sending(worker)
                           ? job_.situation.bytes({Compression::Sparse, kClosingBits})
                           : kReplicaOverModel * job_.situation.float32_bytes;
  return transfer_seconds(snapshots_, run_.links.of(worker), bytes);
}

double MergeCatchUp::price(WorkerId worker) const {
  return worker == run_.roster.main() ? HUGE_VAL : copy_seconds(worker);
}

// ---- estimates of a replay ----

double ReplayCatchUp::copy_seconds(WorkerId worker) const {
  return transfer_seconds(snapshots_, run_.links.of(worker),
                          kReplicaOverModel * job_.situation.float32_bytes);
}

// The next mean travels while the script runs its loop's body on the least part.
double ReplayCatchUp::replay_seconds(WorkerId worker) const {
  const sync::StepTime time = run_.step_times.of(worker).value_or(sync::StepTime{});
  return std::max(time.of(job_.situation.batch.least),
                  run_.links.of(worker).seconds(job_.situation.bytes(job_.plan.encoding)));
}

bool ReplayCatchUp::can_outrun(WorkerId worker) const {
  return replay_seconds(worker) < kSlowestReplay * job_.plan.step_seconds;
}

bool ReplayCatchUp::prefers_replay(WorkerId worker, std::uint64_t steps) const {
  return worker == run_.roster.main() ||
         static_cast<double>(steps) * replay_seconds(worker) < copy_seconds(worker);
}

// The main worker replays every step. On a new, far smaller part it may be late only because most
// of its time is fixed. Each step without it would then add a replay that is just as slow.
double ReplayCatchUp::price(WorkerId worker) const {
  const auto share = job_.plan.shares.find(worker);
  if (worker == run_.roster.main() && share != job_.plan.shares.end() &&
      !run_.step_times.has_tried(worker, 2 * share->second))
    return HUGE_VAL;
  if (can_outrun(worker)) return std::min(copy_seconds(worker), 2 * replay_seconds(worker));
  return worker == run_.roster.main() ? HUGE_VAL : copy_seconds(worker);
}

std::uint64_t ReplayCatchUp::missed_steps(WorkerId worker) const {
  return run_.progress.step() -
         std::min(run_.progress.step(), run_.roster.at(worker).report->position.step);
}

std::size_t ReplayCatchUp::lag(const Follower& follower) const {
  return journal_.lag(follower.replica.value_or(ReplicaId{})).value_or(0) + follower.rounds.size();
}

double ReplayCatchUp::seconds_left(WorkerId follower) const {
  return static_cast<double>(lag(followers_.at(follower))) * replay_seconds(follower);
}

bool ReplayCatchUp::is_near(WorkerId follower) const {
  const Follower& its = followers_.at(follower);
  const bool is_loading = its.replayed == 0 && !its.rounds.empty();
  if (!its.replica || is_loading) return false;
  return lag(its) <= 1 + its.replayed / kReplaysForAStep || !can_outrun(follower);
}

bool ReplayCatchUp::is_out_of_room(WorkerId worker) const {
  return missed_steps(worker) + kReplayWindow >= journal_.capacity();
}

bool ReplayCatchUp::needs_means() const {
  return std::ranges::any_of(run_.roster.behind(), [&](WorkerId worker) {
    const std::uint64_t steps = missed_steps(worker) + 1;
    return followers_.contains(worker) ||
           (steps <= journal_.capacity() && prefers_replay(worker, steps));
  });
}

// A worker that comes back counts as a part of the current plan, so it need not prove a clear gain.
void ReplayCatchUp::expect_stragglers(std::span<const Candidate> candidates, Situation& situation,
                                      Plan& current) const {
  situation.avoids_merges |= !run_.roster.behind().empty();
  for (const Candidate& candidate : candidates) {
    if (!situation.late.contains(candidate.id)) continue;
    current.shares.try_emplace(candidate.id, job_.script.units + 1);
    if (current.mode == protocol::Mode::Alone) current.mode = protocol::Mode::Exact;
  }
}

// ---- followers ----

std::optional<ReplicaId> ReplayCatchUp::replay_start(WorkerId worker) const {
  const Presence& presence = run_.roster.at(worker);
  const ReplicaId own = id_of(presence.report->position);
  const auto steps = presence.has_sound_replica() ? journal_.lag(own) : std::nullopt;
  return steps && prefers_replay(worker, *steps) ? std::optional(own) : std::nullopt;
}

bool ReplayCatchUp::can_follow(WorkerId worker) const {
  if (run_.roster.at(worker).standing == Standing::NeedsCopy) return false;
  return replay_start(worker) ||
         (can_outrun(worker) && copy_seconds(worker) >= kShortPause + price(worker));
}

void ReplayCatchUp::follow(WorkerId worker) {
  PACELINE_CHECK(can_follow(worker), "a worker that has failed to follow gets a copy");
  const Follower& follower = followers_[worker] = {replay_start(worker)};
  run_.roster.apply(worker, StandingEvent::Follow);
  run_.stats_of(worker).state = WorkerStats::State::CatchingUp;
  run_.out.log(Level::Info, cat("worker ", worker, " catches up from ",
                                follower.replica ? "the means that it has missed" : "a copy"));
  advance();
}

void ReplayCatchUp::advance() {
  for (auto entry = followers_.begin(); entry != followers_.end();) {
    auto& [worker, follower] = *entry;
    const Presence* const presence = run_.roster.find(worker);
    const bool follows = presence != nullptr && presence->standing == Standing::Follows;
    if (follows && presence->is_willing() &&
        (follower.replica ? send_steps(worker, follower) : send_copy(worker, follower))) {
      ++entry;
      continue;
    }
    if (follows) run_.roster.apply(worker, StandingEvent::FailToFollow);
    entry = followers_.erase(entry);
  }
}

bool ReplayCatchUp::send_copy(WorkerId worker, Follower& follower) {
  if (snapshots_.is_fetching()) return true;
  if (!std::exchange(follower.has_fetched, true)) {
    if (!job_.plan.shares.empty()) snapshots_.fetch(transfers_.nearest());
    return snapshots_.is_fetching();
  }
  const std::optional<Replica>& copy = snapshots_.replica();
  if (!copy || copy->position.epoch != run_.roster.at(worker).report->epoch) return false;
  // The journal gets a step only when all workers have reported it.
  if (!journal_.lag(id_of(copy->position)))
    return copy->position.step == run_.progress.step() && !job_.plan.shares.empty();
  follower.replica = id_of(copy->position);
  follower.rounds = {transfers_.restore(worker)};
  return true;
}

bool ReplayCatchUp::send_steps(WorkerId worker, Follower& follower) {
  const Presence& presence = run_.roster.at(worker);
  const protocol::Report& report = *presence.report;
  std::erase_if(follower.rounds, [&](std::uint64_t round) { return round <= report.released; });
  if (follower.replayed == 0 && !follower.rounds.empty()) return true;  // It loads its copy.
  const bool has_strayed = follower.rounds.empty() ? id_of(report.position) != follower.replica
                                                   : !journal_.lag(id_of(report.position));
  if (has_strayed || !journal_.lag(*follower.replica)) return false;
  while (follower.rounds.size() < kReplayWindow && journal_.lag(*follower.replica) > 0U) {
    follower.rounds.push_back(run_.roster.assign(worker, run_.roster.next_round()));
    follower.replica = journal_.replay(*follower.replica, worker, follower.rounds.back(), run_.out);
    ++follower.replayed;
    ++run_.stats_of(worker).late.replayed_steps;
  }
  return true;
}

}  // namespace paceline::core::lockstep
