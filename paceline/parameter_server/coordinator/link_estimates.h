#pragma once

#include <deque>
#include <map>
#include <optional>

#include "paceline/core/machines.h"
#include "paceline/core/run_stats.h"

namespace paceline::parameter_server {

// Estimates the link between each worker and the servers on other hosts, for WorkerStats::link.
//
// A host measures its round trip and its bandwidth when it joins. That bandwidth may be far off,
// because other hosts have joined at the same time, or because the link has changed since. So the
// run's own pushes and pulls correct it, if they are large enough to be timed. A transfer that is
// as short as TCP's slow start can only raise the estimate.
class LinkEstimates {
 public:
  // Both references outlive the estimates.
  LinkEstimates(const core::Machines& machines, core::RunStats& stats)
      : machines_(machines), stats_(stats) {}

  void joined(WorkerId worker);
  void pushed(WorkerId worker, const protocol::Arrival& push);
  void pulled(WorkerId worker, const protocol::Arrival& pull);

 private:
  // The latest transfers in one direction.
  class Transfers {
   public:
    void add(const protocol::Arrival& arrival);
    double correct(const core::LinkStats& link) const;  // Returns the bytes per second.

   private:
    struct Transfer {
      double bytes_per_second = 0;
      double seconds = 0;
    };
    std::deque<Transfer> recent_;
  };
  struct Directions {
    Transfers up;
    Transfers down;
  };

  std::optional<core::LinkStats> measured_by_hosts(WorkerId worker) const;

  const core::Machines& machines_;
  core::RunStats& stats_;
  std::map<WorkerId, Directions> directions_;
};

}  // namespace paceline::parameter_server
