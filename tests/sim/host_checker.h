#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/cluster/io.h"
#include "paceline/sim/topology.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// This checks invariant 11, with no code of the agent:
//   (1) all hosts that commit a version of the map commit the same one, and none goes back;
//   (2) once a coordinator has committed training, no earlier one does;
//   (3) a script starts again only after a fault has killed it or the last replica, and keeps its
//   rank.
// Under the rule for two hosts a run may fork. It then has two histories, and nothing is checked.
// A method that returns text returns the broken invariant, or nothing.
class HostChecker {
 public:
  // All arguments outlive the checker.
  HostChecker(const World& world, const TestScenario& scenario, const Topology& topology);

  std::string see_map(Site site, const cluster::ClusterMap& committed);
  std::string see_start(Pid pid, const cluster::Spawn& spawn);
  void see_end(Pid pid, bool is_fault, const std::string& cause);
  std::string see_send(Pid pid, const protocol::Message& message);
  void see_trouble(Site site, Time until);  // The host may seem lost until then.
  void see_loss(Site site);
  void see_lost_main() { has_lost_main_ = true; }
  void see_lost_majority() { has_lost_majority_ = true; }
  // Called with the previous map when a leader begins a new generation.
  std::function<void(const cluster::ClusterMap&, Site leader)> on_generation;

  bool is_forked() const { return is_forked_; }  // Each of two hosts has gone on alone.
  // A fault has taken more hosts than the run must survive.
  bool has_lost_majority() const { return has_lost_majority_; }
  // Returns true if the run need not train to its end. Half of a fork may lack machines. A host
  // that is told to leave stops the run if no other host that answers could lead.
  bool may_end_early() const { return has_lost_majority_ || is_forked_ || has_no_successor_; }
  // The first main worker has lost its task, its host or its process. If that comes too late for
  // another script to take over, the run must fail.
  bool has_lost_main() const { return has_lost_main_; }
  // Returns true if no fault has touched the host for so long that nobody can take it for lost.
  bool is_healthy(Site site) const;

 private:
  struct View {
    std::optional<cluster::Stamp> stamp;
    bool needs_majority = false;
    bool leads = false;
    bool is_alone = false;  // It leads, and has given up the other one of two hosts.
    Time troubled_until = Time::min();
  };
  struct Script {
    NodeId node;
    Pid pid = 0;
    std::optional<std::string> unfair_end = {};  // Null while the script runs, and after a fault.
  };

  std::string see_leader(Site site, const cluster::ClusterMap& committed);

  const World& world_;
  const TestScenario& scenario_;
  const Topology& topology_;
  std::vector<View> views_;
  std::map<std::uint64_t, cluster::ClusterMap> maps_;  // By version.
  std::map<Pid, std::uint64_t> terms_;                 // The term of each coordinator.
  std::optional<Pid> committer_;                       // The last process that committed training.
  std::map<std::pair<Site, std::uint32_t>, Script> scripts_;
  cluster::ClusterMap newest_;
  bool is_forked_ = false;
  bool has_lost_majority_ = false;
  bool has_no_successor_ = false;
  bool has_lost_main_ = false;
};

}  // namespace paceline::sim
