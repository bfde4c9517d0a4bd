#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "paceline/core/leased.h"
#include "paceline/lockstep/coordinator/coordinator.h"
#include "paceline/lockstep/exchange/aggregator.h"
#include "paceline/sim/driver.h"
#include "paceline/sim/lockstep/script.h"

namespace paceline::sim::lockstep {

struct Workload {
  // The run uses the seed, the speeds, the network, the hosts and the departures. Each worker has a
  // speed and its own host.
  Scenario cluster;
  paceline::lockstep::Options run;
  std::uint64_t global_batch = 1;  // Positions in a batch.
  std::uint64_t steps = 1;
  std::uint64_t padding = 0;     // Floats that the learner adds to its model.
  std::uint32_t batch_cost = 1;  // As in Script::Options.
};

// A Run gives the Driver the roles of one `paceline run`, and their scripts.
class Run : protected Driver {
 public:
  // All arguments outlive the run.
  Run(Workload& workload, const SimOptions& options, Learner& learner, bool is_checked,
      SimResult& result);
  void run();  // Trains the learner's model. The run is cut when the learner is done.

 protected:
  struct Process : ProcessState {
    // A process has one of these roles.
    std::unique_ptr<core::Leased<paceline::lockstep::Coordinator>> coordinator = {};
    std::unique_ptr<paceline::lockstep::Aggregator> aggregator = {};
    std::unique_ptr<Script> script = {};
    std::optional<Time> wakes = {};
  };

  // A checked run (tests/sim/lockstep/checked_run.cc) extends these steps.
  virtual void exit(Pid pid, const core::Stop& stop);

  Pid start_child(Site site, const cluster::Spawn& spawn) override;
  void on_end(Pid pid, const ProcessEnd& end) override;
  void perform(Pid pid, const core::Input& input) override;
  void on_output(Pid pid, core::Output& output) override;
  std::optional<Hosts::End> run_to_end();  // Returns null if the run is cut or breaks an invariant.
  void write(Pid pid, const core::Save& save, const std::function<void()>& on_disk = {});
  StepClock& clock_of(NodeId worker) { return clocks_[worker.index % clocks_.size()]; }

  Learner& learner_;
  std::deque<Process> processes_;
  const paceline::lockstep::Coordinator* coordinator_ = nullptr;  // The newest one.

 private:
  bool is_over() override { return !hosts_.is_running() || learner_.is_done(); }
  void start_scheduled(NodeId worker, Site site) override;
  void start_coordinator(Pid pid, const cluster::Spawn& spawn);
  void receive(Pid pid, core::Input& input) override { deliver(pid, std::move(input)); }
  void perform_script(Pid pid, const core::Input& input);
  void carry_out(Pid pid, core::Outputs outputs) { carry_out_all(pid, outputs); }

  const Workload& workload_;
  std::vector<StepClock> clocks_;
};

}  // namespace paceline::sim::lockstep
