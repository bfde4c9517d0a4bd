#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "paceline/lockstep/coordinator/state/run_state.h"
#include "paceline/lockstep/planner/backends.h"

namespace paceline::core::lockstep {

// Keeps the process group of torch.distributed in which the scripts all-reduce their gradients.
// A group is never repaired. Other members or a failure end it, and the next one has a new id.
class Groups {
 public:
  explicit Groups(const RunState& run) : run_(run) {}

  Backends backends() const;
  std::uint64_t id() const { return group_.id; }  // 0 without a group.
  bool is_proven() const { return commits_ > 0; }

  // Returns the id of the group of these workers, or 0. A new group gets the number of the round.
  std::uint64_t form(const std::vector<WorkerId>& members, std::uint64_t round);
  void take(WorkerId worker, const protocol::Group& news);
  void committed();
  void fail(const std::string& why);  // The run takes its own route for a while.
  void forget(WorkerId worker);

 private:
  void invite(std::uint32_t rank);

  const RunState& run_;
  protocol::Group group_;
  std::vector<WorkerId> members_;
  std::uint64_t commits_ = 0;          // of this group
  std::uint32_t failures_ = 0;         // Each one doubles the pause.
  bool has_new_group_failed_ = false;  // A new group has failed since the last commit.
  Time pauses_until_{};
};

}  // namespace paceline::core::lockstep
