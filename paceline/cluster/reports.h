#pragma once

#include <map>
#include <optional>
#include <utility>

#include "paceline/cluster/turn.h"

namespace paceline::cluster {

// The leader keeps the newest report of each host here, and when it last heard that host.
//
// Invariant: a kept report speaks only of processes that the map puts on its host, and has a
// bounded size.
class Reports {
 public:
  explicit Reports(Turn& turn) : turn_(turn) {}

  // Returns true if the report says something new.
  bool take(const ClusterMap& map, HostId from, HostReport report);
  void hear(HostId host) { hosts_[host].heard = turn_.now; }
  void hear_all();
  void forget(HostId host);  // Only a newer report replaces the forgotten one.
  void forget_all_but(const ClusterMap& map);

  const HostReport* of(HostId host) const;  // Null if the host has not reported.
  const WorkerReport* of_worker(HostId host, NodeId node) const;
  const ServerReport* of_server(const ClusterMap& map, std::uint32_t index) const;
  bool has_been_silent(HostId host, Duration time);

  // Returns what the coordinator has not heard yet.
  std::map<NodeId, core::ProcessDied> take_deaths() { return std::exchange(deaths_, {}); }
  // A new coordinator would wait in vain for the workers that are gone.
  void repeat_deaths();

 private:
  struct Entry {
    Time heard{};
    std::uint64_t number = 0;
    std::optional<HostReport> report = {};
  };

  Turn& turn_;
  std::map<HostId, Entry> hosts_;
  std::map<NodeId, core::ProcessDied> deaths_;
};

core::ProcessDied process_died(NodeId node, const Death& death, bool returns);

}  // namespace paceline::cluster
