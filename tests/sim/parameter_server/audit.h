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

#include "paceline/sim/parameter_server/process.h"
#include "paceline/sim/simulate.h"
#include "paceline/sim/world.h"
#include "tests/sim/host_checker.h"
#include "tests/sim/parameter_server/balance_checker.h"
#include "tests/sim/parameter_server/checkers.h"
#include "tests/sim/parameter_server/script.h"

namespace paceline::sim {

struct TestProcess : Process {
  bool is_main = false;
  const Fault* hang = nullptr;  // Its loader has been stuck since `hung_since`.
  Time hung_since{};
  Script* script = nullptr;      // The trainer, if that is a script.
  bool is_blocked = false;       // The script does not begin the batch yet.
  std::uint64_t generation = 0;  // Of a server.
  Time progressed{};             // Start of the process, or of its last computation.
  Incarnation incarnation = 0;   // From its last Welcome.
  core::GradientComputed made;   // The last push that it computed.
};

// The Audit watches a checked run. It feeds the checkers, checks that the run makes progress
// (invariant 5), and hashes all events. A method that returns text returns the broken invariant, or
// nothing. The oracle follows only one history, so it stops checking when a run of two hosts forks.
class Audit {
 public:
  // Servers without parameters get `model`, with the optimizer's state of `whole`. Both may be
  // null.
  struct Fallback {
    std::shared_ptr<const core::Checkpoint> model;
    std::shared_ptr<const core::Checkpoint> whole;
  };

  // All arguments outlive the audit.
  Audit(const TestScenario& scenario, core::GradientSource& source, const World& world,
        std::deque<TestProcess>& processes, const Topology& topology, const HostChecker& hosts);

  // Starts to check decisions against a new policy with this spec. Without this call, no policy
  // is checked.
  void expect_policy(const std::string& spec);
  std::string see_coordinator(bool has_new_servers, Fallback fallback);
  // The coordinator may have found newer weights than its disk has.
  void see_first_model(const std::shared_ptr<const core::Checkpoint>& model) {
    if (fallback_) fallback_->model = model;
  }
  // The servers of `before` are given up, although they have not been killed yet.
  void see_generation(const cluster::ClusterMap& before, Site leader);
  std::string see_step(Pid server);
  void see_input(Pid pid, const core::Input& input);
  std::string see_send(Pid pid, const core::Send& send);
  // `had_losses` says whether the network has lost a message or broken a link so far.
  std::string see_compute(Pid pid, const core::Compute& compute, bool had_losses);
  std::string see_decision(const std::string& line);
  void see_end(Pid pid) { told(processes_[pid], processes_[pid].incarnation); }
  // `ended` is the time at which the run's last coordinator ended, if it has.
  std::string check_progress(const parameter_server::Coordinator& coordinator, Pid coordinator_pid,
                             std::optional<Time> ended);
  std::string check_end(const parameter_server::Coordinator& coordinator,
                        const SimResult& result) const;
  std::uint64_t final_hash();
  TableChecker& tables() { return updates_.tables(); }
  std::size_t regroupings() const { return balance_.regroupings(); }
  std::uint64_t merged_updates() const { return updates_.merged_updates(); }

 private:
  bool is_on_removed_host(NodeId node) const;
  bool is_current(const TestProcess& server) const;
  bool is_server_healthy(const cluster::ClusterMap& map, std::uint32_t shard) const;
  std::string follow_fallback(const protocol::Message& message);
  void follow_code(const protocol::Coding& coding);
  void follow_regrouping(const protocol::Coding& coding);
  std::string check_garbage(const protocol::Decide& decide);
  void told(const TestProcess& process, Incarnation incarnation);
  void fold(std::uint64_t word) { hash_ = (hash_ ^ word) * 0x100000001b3U; }
  void fold(std::string_view text);

  const TestScenario& scenario_;
  const World& world_;
  std::deque<TestProcess>& processes_;
  const Topology& topology_;
  const HostChecker& hosts_;
  std::uint64_t acknowledged_ = 0;  // Last decision that all servers have reported as carried out.
  // A leader that has given up healthy servers. Its checkpoint is now
  // the only copy.
  std::optional<Site> keeper_;
  protocol::Coding coding_;            // The code that the coordinator has given to its workers.
  std::optional<Fallback> fallback_;   // The coordinator may still find that the servers need it.
  std::uint64_t newest_decision_ = 0;  // That the present coordinator has sent.
  std::optional<SyncChecker> sync_;
  BalanceChecker balance_;
  bool has_policy_begun_ = false;  // Under the present coordinator.
  UpdateChecker updates_;
  std::map<PushId, Time> untold_;  // Dropped pushes whose workers do not know yet.
  // The in-flight steps of each Join, by worker and attempt.
  std::map<std::pair<NodeId, std::uint64_t>, protocol::InFlight> in_flight_;
  std::uint64_t hash_ = 0xcbf29ce484222325U;
  std::uint64_t seen_decisions_ = 0;
  Time progressed_{};  // Time of the coordinator's last decision.
  std::set<PushId> garbage_;
  bool has_history_ = false;
  bool is_ruined_ = false;  // A corrupt gradient got in when the guard could not know it.
};

}  // namespace paceline::sim
