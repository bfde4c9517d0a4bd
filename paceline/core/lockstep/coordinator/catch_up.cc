#include "paceline/core/lockstep/coordinator/catch_up.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/replica.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::size_t kReplayWindow = 3;  // Most rounds on their way to a follower.
constexpr double kFixedCopySeconds = 0.01;
constexpr double kShortPause = 0.03;    // Seconds that are not worth a second barrier.
constexpr double kSlowestReplay = 0.8;  // relative to a step of the run
// A follower that hardly gains gets near all the same: by one step for every four that it replays.
constexpr std::size_t kReplaysForAStep = 4;

}  // namespace

CatchUp::CatchUp(const Situation& situation, const Plan& plan, Journal& journal,
                 Snapshots& snapshots, Copies& copies, Members& members, Outbox& out,
                 RunStats& stats)
    : situation_(situation),
      plan_(plan),
      journal_(journal),
      snapshots_(snapshots),
      copies_(copies),
      members_(members),
      out_(out),
      stats_(stats) {}

bool CatchUp::is_merging() const { return merges(stats_.split->mode); }

// ---- estimates ----

// A worker that has missed merges needs one large message at most. A replica that is on its way may
// be whole.
double CatchUp::copy_seconds(WorkerId worker) const {
  const Presence* const presence = members_.find(worker);
  const double bytes = is_merging() && presence != nullptr && !presence->delivery
                           ? situation_.bytes({Compression::Sparse, kClosingBits})
                           : kReplicaOverModel * situation_.float32_bytes;
  return kFixedCopySeconds + to_seconds(snapshots_.cost()) + members_.link(worker).seconds(bytes);
}

// The next mean travels while the script runs its loop's body on the least part.
double CatchUp::replay_seconds(WorkerId worker) const {
  const sync::StepTime time = members_.step_time(worker).value_or(sync::StepTime{});
  return std::max(time.of(situation_.batch.least),
                  members_.link(worker).seconds(situation_.bytes(plan_.encoding)));
}

bool CatchUp::can_outrun(WorkerId worker) const {
  return replay_seconds(worker) < kSlowestReplay * plan_.step_seconds;
}

bool CatchUp::prefers_replay(WorkerId worker, std::uint64_t steps) const {
  return worker == members_.main() ||
         static_cast<double>(steps) * replay_seconds(worker) < copy_seconds(worker);
}

double CatchUp::price(WorkerId worker) const {
  if (!is_merging() && can_outrun(worker))
    return std::min(copy_seconds(worker), 2 * replay_seconds(worker));
  return worker == members_.main() ? HUGE_VAL : copy_seconds(worker);
}

std::uint64_t CatchUp::missed_steps(WorkerId worker) const {
  return stats_.version - std::min(stats_.version, members_.find(worker)->report->position.step);
}

std::size_t CatchUp::lag(const Follower& follower) const {
  return journal_.lag(follower.replica.value_or(ReplicaId{})).value_or(0) + follower.rounds.size();
}

double CatchUp::seconds_left(WorkerId follower) const {
  return static_cast<double>(lag(followers_.at(follower))) * replay_seconds(follower);
}

bool CatchUp::is_near(WorkerId follower) const {
  const Follower& its = followers_.at(follower);
  const bool is_loading = its.replayed == 0 && !its.rounds.empty();
  if (!its.replica || is_loading) return false;
  return lag(its) <= 1 + its.replayed / kReplaysForAStep || !can_outrun(follower);
}

bool CatchUp::is_out_of_room(WorkerId worker) const {
  return missed_steps(worker) + kReplayWindow >= journal_.capacity();
}

bool CatchUp::needs_means() const {
  return !is_merging() && std::ranges::any_of(members_.behind(), [&](WorkerId worker) {
    const std::uint64_t steps = missed_steps(worker) + 1;
    return followers_.contains(worker) ||
           (steps <= journal_.capacity() && prefers_replay(worker, steps));
  });
}

// ---- followers ----

bool CatchUp::begin(WorkerId worker) {
  Presence& presence = *members_.find(worker);
  if (is_merging() || presence.standing == Standing::NeedsCopy) return false;
  const ReplicaId own = id_of(presence.report->position);
  const std::optional<std::size_t> steps =
      presence.has_sound_replica() ? journal_.lag(own) : std::nullopt;
  const bool replays = steps && prefers_replay(worker, *steps);
  const bool is_copy_short = copy_seconds(worker) < kShortPause + price(worker);
  if (!replays && (is_copy_short || !can_outrun(worker))) return false;
  followers_[worker] = {replays ? std::optional(own) : std::nullopt};
  presence.standing = Standing::Follows;
  stats_.workers[worker.value].state = WorkerStats::State::CatchingUp;
  out_.log(Level::Info, cat("worker ", worker, " catches up from ",
                            replays ? "the means that it has missed" : "a copy"));
  advance();
  return true;
}

void CatchUp::advance() {
  for (auto each = followers_.begin(); each != followers_.end();) {
    auto& [worker, follower] = *each;
    Presence* const presence = members_.find(worker);
    const bool follows = presence != nullptr && presence->standing == Standing::Follows;
    if (follows && presence->is_willing() &&
        (follower.replica ? send_steps(worker, follower) : send_copy(worker, follower))) {
      ++each;
      continue;
    }
    if (follows) presence->standing = Standing::NeedsCopy;
    each = followers_.erase(each);
  }
}

bool CatchUp::send_copy(WorkerId worker, Follower& follower) {
  if (snapshots_.is_fetching()) return true;
  if (!std::exchange(follower.has_fetched, true)) {
    if (!plan_.shares.empty()) snapshots_.fetch(copies_.nearest(plan_));
    return snapshots_.is_fetching();
  }
  const std::optional<Replica>& copy = snapshots_.replica();
  if (!copy || copy->position.epoch != members_.find(worker)->report->epoch) return false;
  // The journal gets a step only when all workers have reported it.
  if (!journal_.lag(id_of(copy->position)))
    return copy->position.step == stats_.version && !plan_.shares.empty();
  follower.replica = id_of(copy->position);
  follower.rounds = {copies_.restore(worker)};
  return true;
}

bool CatchUp::send_steps(WorkerId worker, Follower& follower) {
  const Presence& presence = *members_.find(worker);
  const protocol::Report& report = *presence.report;
  std::erase_if(follower.rounds, [&](std::uint64_t round) { return round <= report.released; });
  if (follower.replayed == 0 && !follower.rounds.empty()) return true;  // It loads its copy.
  const bool has_strayed = follower.rounds.empty() ? id_of(report.position) != follower.replica
                                                   : !journal_.lag(id_of(report.position));
  if (has_strayed || !journal_.lag(*follower.replica)) return false;
  while (follower.rounds.size() < kReplayWindow && journal_.lag(*follower.replica) > 0U) {
    follower.rounds.push_back(members_.assign_round(worker));
    follower.replica = journal_.replay(*follower.replica, worker, follower.rounds.back(), out_);
    ++follower.replayed;
    ++stats_.workers[worker.value].late.replayed_steps;
  }
  return true;
}

}  // namespace paceline::core::lockstep
