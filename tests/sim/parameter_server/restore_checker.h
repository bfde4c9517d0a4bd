#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/sim/hosts.h"
#include "tests/sim/host_checker.h"

namespace paceline::sim {

// This checks invariant 3 on several hosts: no living trusted host has a newer model than the one
// with which new servers go on. It compares the weights of workers and disks, and the optimizer
// state of disks. It learns a worker's weights from the steps that the worker computes.
//
// A host counts if no fault touches it or the leader during the restore. Its disk counts if other
// hosts can dial it.
class RestoreChecker {
 public:
  // All arguments outlive the checker.
  RestoreChecker(const TestScenario& scenario, const Topology& topology, Hosts& hosts,
                 const HostChecker& health)
      : scenario_(scenario), topology_(topology), hosts_(hosts), health_(health) {}

  void see_input(Pid pid, const core::Input& input);
  void see_compute(Pid pid, const core::Compute& compute);
  void see_end(Pid pid);
  void see_coordinator(Site leader, bool has_new_servers);
  // Call it after each step of that coordinator. Returns the broken invariant, or nothing.
  std::string see(const core::RunStats& stats);

 private:
  struct Worker {
    std::map<Version, std::uint64_t> samples_at;
    std::uint64_t samples = 0;  // Those in its newest weights.
  };
  struct Source {
    Site site = 0;
    std::optional<Pid> worker;  // Null for the disk.
    std::uint64_t weights = 0;
    std::uint64_t optimizer = 0;
  };
  Source disk_of(Site site) const;
  bool counts(Site site) const;

  const TestScenario& scenario_;
  const Topology& topology_;
  Hosts& hosts_;
  const HostChecker& health_;
  std::map<Pid, Worker> workers_;
  std::vector<Source> sources_;  // What the hosts had when the coordinator started.
  Source leader_;  // The UpdateChecker makes sure that the servers get this optimizer state.
};

}  // namespace paceline::sim
