#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/sim/parameter_server/process.h"
#include "paceline/sim/parameter_server/step_watch.h"

namespace paceline::sim {

// The Cluster gives the Driver the roles of the parameter server and their compute threads.
class Cluster : protected Driver {
 public:
  // All arguments outlive the cluster. It keeps the scenario up to date.
  Cluster(Scenario& scenario, const SimOptions& options, core::GradientSource& source,
          bool is_checked, SimResult& result);
  void run();

 protected:
  // A checked run (tests/sim/parameter_server/checked_cluster.cc) extends these steps.
  virtual Process& new_process() { return storage_.emplace_back(); }
  virtual std::unique_ptr<parameter_server::Trainer> make_trainer(Pid pid);
  virtual void step_role(Pid pid, const core::Input& input);  // Fills outputs_.
  virtual void begin_compute(Pid pid);
  virtual Duration draw_compute_time(Pid pid);
  virtual void finish_compute(Pid pid, std::uint32_t serial);
  virtual core::GradientComputed compute_gradient(Pid pid);
  virtual bool has_faults() const { return !scenario_.departures.empty(); }

  Pid start_child(Site site, const cluster::Spawn& spawn) override;
  void start_scheduled(NodeId worker, Site site) override;
  void perform(Pid pid, const core::Input& input) override;
  void on_output(Pid pid, core::Output& output) override;
  void on_end(Pid pid, const ProcessEnd& end) override;
  bool is_over() override;
  std::unique_ptr<sync::SyncPolicy> make_policy() const;
  void start_worker(Pid pid, bool caches_model);
  parameter_server::Coordinator& coordinator() { return *coordinator_; }
  void boot(Pid pid);
  void sum_up_run();
  Step batches_begun(std::uint32_t rank) { return slot_of(rank).computed; }
  bool is_decision(Pid pid, const core::Record& record) const {
    return pid == coordinator_pid_ && record.file == core::Record::File::Decisions;
  }

  parameter_server::Coordinator* coordinator_ = nullptr;  // The newest coordinator.

 private:
  // A worker's slot outlives its processes.
  struct Slot {
    StepClock clock;
    Step computed = 0;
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
  void receive(Pid pid, core::Input& received) override;
  void carry_out(Pid pid, core::Compute& compute);
  void carry_out(Pid pid, const core::ComputeMore& more);
  void carry_out(Pid pid, const core::Cancel& cancel);
  void carry_out(Pid pid, core::Measure& measure);
  void carry_out(core::MakeInitial& initial);
  void carry_out(Pid pid, const core::Save& save);
  void carry_out(Pid pid, const core::Stop& stop);

  Duration step_time(const Process& process, const core::Input& input, Version before) const;
  void give_up_if_stuck();
  void sum_up_queues();
  void source_failed(Pid pid, const std::string& why);
  Time since_release() { return world_.now() - coordinator().stats().started; }
  Process& process_of(Pid pid) { return static_cast<Process&>(*states_[pid]); }
  Slot& slot_of(std::uint32_t rank);

  // cluster_processes.cc starts and ends the processes.
  void start_coordinator(Pid pid, const cluster::Spawn& spawn);
  void await_first_workers();

  core::GradientSource& source_;
  std::deque<Process> storage_;
  Pid awaited_ = 0;        // First process that the ended run still waits for.
  core::Outputs outputs_;  // Reused by all steps.
  std::deque<Slot> slots_;
  std::vector<Queue> queues_;
  Activity activity_;
  std::optional<StepWatch> watch_;  // Only in a run with an observer.
};

}  // namespace paceline::sim
