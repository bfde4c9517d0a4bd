#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>

#include "paceline/sim/host_checker.h"
#include "paceline/sim/ps/cluster_checker.h"
#include "paceline/sim/simulate.h"
#include "paceline/sim/world.h"
#include "tests/sim/ps/checkers.h"

namespace paceline::sim {

// The Audit watches a checked run. It feeds the checkers, checks that the run makes progress
// (promise 5), and hashes all events.
class Audit final : public ClusterChecker {
 public:
  explicit Audit(const ClusterView& cluster);

  void expect_policy(const std::string& spec) override;
  std::string see_coordinator(bool has_new_servers, Fallback fallback) override;
  std::string see_promotion(Pid server) override;
  void see_generation(const core::agent::ClusterMap& before, Site leader) override;
  std::string see_step(Pid server) override;
  void see_input(Pid pid, const core::Input& input) override;
  std::string see_send(Pid pid, const core::Send& send) override;
  std::string see_compute(Pid pid, const core::Compute& compute, bool had_losses) override;
  std::string see_decision(const std::string& line) override;
  void see_end(Pid pid) override { told(processes_[pid], processes_[pid].incarnation); }
  std::string check_progress(const core::ps::Coordinator& coordinator, Pid coordinator_pid,
                             std::optional<Time> ended) override;
  std::string check_end(const core::ps::Coordinator& coordinator,
                        const SimResult& result) const override;
  std::uint64_t final_hash() override;

 private:
  bool is_current(const Process& server) const;
  bool has_healthy_copy(const core::agent::ClusterMap& map, std::uint32_t shard) const;
  std::string follow_fallback(const protocol::Message& message);
  void follow_code(const protocol::Coding& coding);
  std::string check_garbage(const protocol::Decide& decide);
  void told(const Process& process, Incarnation incarnation);
  void fold(std::uint64_t word) { hash_ = (hash_ ^ word) * 0x100000001b3U; }
  void fold(std::string_view text);

  const Scenario& scenario_;
  const World& world_;
  std::deque<Process>& processes_;
  const Topology& topology_;
  const HostChecker& hosts_;
  std::map<std::uint32_t, std::uint64_t> takeovers_;  // For each shard of this generation.
  std::uint64_t acknowledged_ = 0;  // Last decision that all servers have reported as carried out.
  // A leader that has given up servers with a healthy copy of each shard. Its checkpoint is now the
  // only copy.
  std::optional<Site> keeper_;
  protocol::Coding coding_;           // The code that the coordinator has given to its workers.
  std::optional<Fallback> fallback_;  // The coordinator may still find that the servers need it.
  std::optional<SyncChecker> sync_;
  UpdateChecker updates_;
  std::map<PushId, Time> untold_;  // Dropped pushes whose workers do not know yet.
  // The in-flight steps of each Join, by worker and attempt.
  std::map<std::pair<NodeId, std::uint64_t>, protocol::InFlight> in_flight_;
  std::uint64_t hash_ = 0xcbf29ce484222325U;
  std::uint64_t seen_decisions_ = 0;
  Time progressed_{};  // Time of the coordinator's last decision.
  std::set<PushId> garbage_;
  bool has_history_ = false;
  bool is_ruined_ = false;  // Garbage got in when the guard could not know it.
};

}  // namespace paceline::sim
