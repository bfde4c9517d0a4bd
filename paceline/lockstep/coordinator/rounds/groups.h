#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "paceline/lockstep/coordinator/state/run_state.h"
#include "paceline/lockstep/planner/backends.h"

namespace paceline::lockstep {

// Keeps the process group of torch.distributed in which the scripts all-reduce their gradients.
// NCCL needs seconds to form one. So a group forms while the steps use Paceline's own links, and it
// outlasts a short absence of a member (ADR 24).
//
// A group is never repaired. Other members or a failure end it, and the next one has a new id.
class Groups {
 public:
  static constexpr Duration kMaxForming = std::chrono::seconds(30);

  explicit Groups(const RunState& run) : run_(run) {}

  Backends backends() const;
  std::uint64_t id() const { return group_.id; }  // 0 without a group.
  bool is_forming() const { return !forming_.unready.empty(); }
  bool is_proven() const { return commits_ > 0; }
  bool has_failed() const { return failures_ > 0; }  // Recently, and in any group.
  // Returns the seconds that the last complete group took to form.
  std::optional<double> forming_seconds() const { return forming_seconds_; }

  // Returns the id of the group of these workers, or 0. The group may still be forming. A new group
  // gets the number of the round.
  std::uint64_t form(const std::vector<WorkerId>& members, std::uint64_t round);
  void begins_round(WorkerId worker, std::uint64_t round);  // Its script now sees the invitation.
  void take(WorkerId worker, const protocol::GroupStore& store);
  void take(WorkerId worker, const protocol::GroupFormed& formed);
  void take(WorkerId worker, const protocol::GroupFailed& failed);
  void take(WorkerId worker, const protocol::GroupBusy& busy);
  void tick();  // Gives up a group that does not form in time.
  void committed();
  void fail(const std::string& why);  // The run takes its own route for a while.
  void end(std::uint64_t group);      // Ignores a group that has ended already.
  void forget(WorkerId worker);

 private:
  struct Forming {
    std::set<WorkerId> absent;   // Members whose scripts have not begun to form the group.
    std::set<WorkerId> unready;  // Members that have not passed the test all-reduce.
    Time since{};                // Time of the invitation, and then of the last arrival.
    std::optional<protocol::GroupStore> store = {};
  };

  bool expects_return(const std::vector<WorkerId>& remaining);
  bool is_member(WorkerId worker, std::uint64_t group) const;  // False after the group's end.

  const RunState& run_;
  protocol::Invitation group_;
  std::vector<WorkerId> members_;  // Of the last group, in ascending order.
  Forming forming_;
  std::optional<double> forming_seconds_;
  std::optional<Time> incomplete_since_;  // Start of the rounds that lack some of `members_`.
  std::uint64_t commits_ = 0;             // of this group
  std::uint32_t failures_ = 0;            // Each one doubles the pause.
  bool has_new_group_failed_ = false;     // A new group has failed since the last commit.
  Time pauses_until_{};
};

}  // namespace paceline::lockstep
