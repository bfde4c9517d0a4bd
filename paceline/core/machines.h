#pragma once

#include <cstdint>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/core/machine.h"

namespace paceline::core {

// Answers a coordinator's questions about the hosts of its run, by the rank of a worker.
//
// Invariant: ranks() never shrinks, so tables that are indexed by rank only grow.
class Machines {
 public:
  // Without machines, the run has `workers` workers on this host.
  Machines(std::vector<Machine> all, std::uint32_t workers);

  // A rank that has passed from one host to another is in all three lists.
  struct Change {
    std::vector<WorkerId> gone;   // Workers that are no longer on a present machine.
    std::vector<WorkerId> come;   // Workers that are now on a present machine.
    std::vector<WorkerId> fresh;  // Workers whose host did not have their ranks before.
  };
  Change update(std::vector<Machine> all);

  const std::vector<Machine>& all() const { return all_; }
  std::uint32_t ranks() const { return static_cast<std::uint32_t>(index_.size()); }
  const Machine* of(WorkerId worker) const;  // Null if the rank is not in use.
  bool is_present(WorkerId worker) const;
  bool is_local(WorkerId worker) const;
  bool is_trusted(WorkerId worker) const;
  // Whether the first step waits for this worker, whose script defines the run. These are the
  // workers of this host. If it has none, they are those of the main worker's host.
  bool begins_the_run(WorkerId worker) const;
  bool share_a_host(WorkerId one, WorkerId other) const;
  std::vector<WorkerId> present_workers() const;
  bool has_other_hosts() const;  // Another host is present.
  // Another host has a checkpoint beyond `known`, and beyond this host's.
  bool has_newer_checkpoint(SavedProgress known) const;
  // A host with workers is absent, or this host has no workers.
  bool may_regain_workers() const;
  WorkerId main() const { return main_; }

 private:
  std::vector<Machine> all_;
  std::vector<std::uint32_t> index_;  // [ranks] Position in `all_`, or beyond its end.
  WorkerId main_;
};

}  // namespace paceline::core
