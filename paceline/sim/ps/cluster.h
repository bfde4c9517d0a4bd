#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/sim/ps/cluster_checker.h"
#include "paceline/sim/ps/process.h"
#include "paceline/sim/ps/step_watch.h"
#include "paceline/sim/quadratic.h"

namespace paceline::sim {

// The Cluster gives the Driver the roles of the parameter server, their compute threads and their
// checkers.
class Cluster final : Driver {
 public:
  Cluster(const Scenario& scenario, const SimOptions& options, core::GradientSource& source,
          const MakeChecker& make_checker, SimResult& result);
  void run();

 private:
  // A worker's slot outlives its processes.
  struct Slot {
    StepClock clock;
    Step computed = 0;
    std::vector<const Fault*> faults = {};  // Faults that wait for a step of this worker.
  };
  // A server takes its pushes one after the other.
  struct Queue {
    Time free{};
    std::uint64_t pushes = 0;
    Duration waited{};
    Duration busy{};
  };
  // Counts that tell whether a run is stuck, without a look at every process.
  struct Activity {
    std::size_t computing = 0;
    Time last{};  // Last end of a computation or a process.
  };

  // cluster.cc feeds the roles and carries out their outputs.
  std::unique_ptr<sync::SyncPolicy> make_policy() const;
  void expect_policy();
  void receive(Pid pid, core::Input& received) override;
  void perform(Pid pid, const core::Input& input) override;
  void on_output(Pid pid, core::Output& output) override;
  void on_send(Pid pid, core::Send& send);
  void carry_out(Pid pid, core::Compute& compute);
  void carry_out(Pid pid, const core::ComputeMore& more);
  void carry_out(Pid pid, const core::Cancel& cancel);
  void carry_out(Pid pid, core::Measure& measure);
  void carry_out(core::MakeInitial& initial);
  void carry_out(const core::Record& record);
  void carry_out(Pid pid, const core::Save& save);
  void save_cache(Pid pid);
  void carry_out(Pid pid, const core::Stop& stop);
  bool script_blocks(Pid pid);
  void begin_compute(Pid pid);
  void finish_compute(Pid pid, std::uint32_t serial);

  void after_event() override;
  bool is_over() override;
  void give_up_if_stuck();
  void sum_up_queues();
  void source_failed(Pid pid, const std::string& why);
  void log_input(Pid pid, const core::Input& input);
  Time since_release() { return world_.now() - coordinator().stats().started; }
  Slot& slot_of(std::uint32_t rank);
  core::ps::Coordinator& coordinator() { return *coordinator_; }

  // cluster_processes.cc starts and ends the processes.
  Pid add_process(NodeId node, Site site);
  Pid start_child(Site site, const core::agent::Spawn& spawn) override;
  void start_scheduled(NodeId worker, Site site) override;
  void start_coordinator(Pid pid, const core::agent::Spawn& spawn);
  void start_worker(Pid pid, bool caches_model);
  void on_end(Pid pid) override;
  void end_script(Pid pid);
  void promote(Pid backup);
  void await_first_workers();
  void plan_faults();
  void carry_out(const Fault& fault);
  bool is_last_copy(NodeId node) const;

  ScaledSource source_;
  std::deque<Process> processes_;
  Pid awaited_ = 0;  // First process that the ended run still waits for.
  core::ps::Coordinator* coordinator_ = nullptr;  // The newest coordinator.
  core::Outputs outputs_;                         // Reused by all steps.
  std::deque<Slot> slots_;
  std::vector<Queue> queues_;
  Activity activity_;
  std::unique_ptr<ClusterChecker> checker_;  // Only in a checked run.
  std::optional<StepWatch> watch_;           // Only in a run with an observer.
};

}  // namespace paceline::sim
