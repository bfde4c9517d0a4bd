#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/core/machines.h"
#include "paceline/protocol/lockstep_messages.h"

namespace paceline::lockstep {

// The epoch in EpochOver once the scripts that trained have ended.
inline constexpr std::uint64_t kAfterTraining = std::uint64_t{1} << 63U;

// The state of a worker's weights, from good to bad.
enum class Health : std::uint8_t {
  Healthy,
  Drifted,   // They differ from those of the others, whatever their id says.
  Corrupt,   // They are corrupt, or lack a step that they claim.
  Diverged,  // They are not finite, so they count as no replica.
};

enum class MemberState : std::uint8_t {
  Current,    // It trains, or is idle.
  Late,       // It is a straggler, and nobody waits for it.
  Recalled,   // The run needs it, and waits for its report.
  Back,       // The next barrier decides how it catches up.
  Replays,    // It catches up while the others train.
  NeedsCopy,  // It could not catch up, so a barrier gives it a copy.
  Joins,      // It gets the base of merges while the others train. It is not a straggler.
};

// roster.cc has the table of transitions.
enum class MemberEvent : std::uint8_t {
  MarkLate,
  Recall,
  Idle,
  Recover,
  FailToRecover,
  Rejoin,
  Join,
  Arrive
};

// The coordinator knows this about a worker on its present link. A broken link clears it.
struct Member {
  protocol::Enroll script;
  std::optional<protocol::Report> report = {};  // Null until the script is between two steps.
  std::uint64_t assigned = 0;                   // The newest round or replica that it got.
  std::optional<protocol::EpochOver> told = {};
  Time told_at{};                                // Time at which the coordinator has sent `told`.
  std::vector<protocol::Finding> findings = {};  // Kept only until the run admits the worker.
  bool is_leaving = false;
  Health health = Health::Healthy;
  MemberState state = MemberState::Current;
  bool is_quarantined = false;  // The run does not trust its gradients now.

  // The report describes its replica, which does not change until the coordinator says so.
  bool is_idle() const { return report && (report->released >= assigned || report->has_ended); }
  // Its epoch is over, and it has not asked for the next one. It validates or saves, for example.
  bool has_left_loop() const {
    return report && told && told->epoch == report->epoch && told->until == report->until;
  }
  bool catches_up() const { return state == MemberState::Replays || state == MemberState::Joins; }
  bool has_replica() const;
  bool has_healthy_replica() const { return has_replica() && health == Health::Healthy; }
  bool has_weights(const protocol::Position& position) const;
  bool has_state(const protocol::Position& position) const;  // Weights and optimizer state.
  bool has_ended() const { return report && report->has_ended; }
  bool is_available() const { return report && !report->has_ended && !is_leaving; }
};

// Workers that must leave their epoch, each with the epoch that the run names to it.
using EpochEnds = std::vector<std::pair<WorkerId, std::uint64_t>>;

// Knows who is in the run, and which replica each member has. A report and an order may cross on
// the link, so the last report alone does not say that. Each order therefore gets the number of a
// round, and a report counts only once it has released that number (is_idle). Without this rule, a
// barrier could choose a replica that has changed since. Only Membership changes the roster.
//
// Invariants: (1) a state changes only by the table; (2) a worker's rounds are numbered upwards.
class Roster {
 public:
  explicit Roster(const core::Machines& machines) : machines_(machines) {}

  bool is_remote(WorkerId worker) const { return !machines_.is_local(worker); }
  WorkerId main() const { return machines_.main(); }  // Its script prints, validates and saves.
  const Member* find(WorkerId worker) const;          // Null if the worker is not a member.
  const Member& at(WorkerId member) const;
  const std::map<WorkerId, Member>& all() const { return members_; }
  std::vector<WorkerId> present() const;
  std::vector<WorkerId> behind() const;  // The workers whose state is not Current or Joins.
  bool has_main() const { return find(main()) != nullptr && at(main()).is_available(); }
  bool has_main_ended() const;
  bool covers_a_batch(const protocol::PartRule& rule) const;  // with one pass of each worker
  bool can_train(const protocol::PartRule& rule) const;

  void add(WorkerId worker, const protocol::Enroll& script) { members_[worker] = {script}; }
  void remove(WorkerId worker) { members_.erase(worker); }
  void apply(WorkerId member, MemberEvent event);
  std::uint64_t assign(WorkerId member, std::uint64_t round);  // Returns `round`.
  Member& edit(WorkerId member) { return const_cast<Member&>(at(member)); }

 private:
  const core::Machines& machines_;
  std::map<WorkerId, Member> members_;
};

}  // namespace paceline::lockstep
