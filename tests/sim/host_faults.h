#pragma once

#include <functional>
#include <set>

#include "paceline/sim/hosts.h"
#include "tests/sim/host_checker.h"

namespace paceline::sim {

// Injects the faults of whole hosts, and tells the checker what they excuse.
class HostFaults {
 public:
  // All arguments outlive this object.
  HostFaults(World& world, const TestScenario& scenario, const Topology& topology, Hosts& hosts,
             Children& children, HostChecker& checker)
      : world_(world),
        scenario_(scenario),
        topology_(topology),
        hosts_(hosts),
        children_(children),
        checker_(checker) {}

  void plan();
  void see_exit(Site site);
  std::function<void(Site, Duration length)> on_reboot;  // Called before the host goes off.

 private:
  void inject(const HostFault& fault);
  void reboot(const HostFault& fault, Site machine);
  bool can_lose(Site site) const;

  World& world_;
  const TestScenario& scenario_;
  const Topology& topology_;
  Hosts& hosts_;
  Children& children_;
  HostChecker& checker_;
  std::set<Site> going_;  // Hosts that a fault has told to leave, removed or switched off.
};

}  // namespace paceline::sim
