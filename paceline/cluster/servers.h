#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/restarts.h"

namespace paceline::core::agent {

// Servers supervises the servers and backups that the map puts on this host.
//
// Invariants:
//   (1) a server with a shard starts once for each life, because a second one would be empty;
//   (2) a server hears BackupDropped only when no leader can promote that copy any more.
// Backups and aggregators have nothing to lose, so they restart without asking the leader.
class Servers {
 public:
  explicit Servers(Parts parts) : parts_(parts), deaths_(parts.options.restarts) {}

  void match(const ClusterMap& map);
  void add_to(HostReport& report) const;
  // Ends all processes. The servers that `map` puts here count as lost.
  void start_anew(const ClusterMap& map);

 private:
  // The state of a server that the map puts on this host.
  struct Held {
    ServerReport report;
    std::vector<std::uint64_t> copies = {};  // Copies that the server may await, oldest first.
    bool has_begun = false;
  };
  // A backup or an aggregator that this host runs.
  struct Spare {
    Life life;
    Restarts restarts;
    std::optional<Time> due = Time{};  // Start time. Null means never.
  };

  void dismiss_unwanted(const ClusterMap& map);
  bool is_wanted(const ClusterMap& map, NodeId node, Life life) const;
  void hold(const ClusterMap& map, std::uint32_t index);
  void begin(const ClusterMap& map, Held& held);
  void listen(const Shard& shard, Held& held, Child& child);
  void release_copies(const Shard& shard, Held& held);
  void keep_spare(const ClusterMap& map, NodeId node, Life life);
  void spawn(const ClusterMap& map, NodeId node, Life life);

  Parts parts_;
  std::map<std::uint32_t, Held> held_;
  std::map<NodeId, Spare> spares_;
  Restarts deaths_;  // Deaths of all servers with a shard.
  bool is_unfit_ = false;
};

}  // namespace paceline::core::agent
