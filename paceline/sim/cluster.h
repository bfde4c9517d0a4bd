#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/sim/audit.h"
#include "paceline/sim/hosts.h"
#include "paceline/sim/process.h"
#include "paceline/sim/quadratic.h"
#include "paceline/sim/simulate.h"
#include "paceline/sim/step_watch.h"
#include "paceline/sim/world.h"

namespace paceline::sim {

// The Cluster drives the roles of a run on virtual time, as runtime/ drives live ones. The agents
// of its Hosts start and end the processes. It also injects the faults of single processes.
class Cluster final : public Children {
 public:
  Cluster(const Scenario& scenario, const SimOptions& options, core::GradientSource& source);
  SimResult run();

  bool is_alive(Pid pid) const override { return processes_[pid].is_alive; }
  bool answers(Pid pid) const override {
    return processes_[pid].is_alive && !processes_[pid].is_paused;
  }
  void deliver(Pid pid, core::Input input) override;
  void receive(Pid pid, core::Input& received) override;
  void fail(const std::string& what) override;
  std::optional<Pid> spawn(Site site, const core::agent::Spawn& spawn) override;
  void kill(Pid pid, const std::string& why) override { end_process(pid, -9, why); }
  void pause(Pid pid, Duration length) override;
  void note(Site site, const std::string& text) override;

 private:
  // A worker's slot outlives its processes.
  struct Slot {
    StepClock clock;
    Step computed = 0;
    std::vector<const Fault*> faults = {};  // These faults wait for a step of this worker.
    int returning = 0;  // The timetable will start so many processes of this worker.
  };
  // A server takes its pushes one after the other.
  struct Queue {
    Time free{};
    std::uint64_t pushes = 0;
    Duration waited{};
    Duration busy{};
  };
  // These counts tell whether a run is over or stuck, without a look at every process.
  struct Activity {
    std::size_t alive = 0;
    std::size_t paused = 0;
    std::size_t computing = 0;
    Time last{};  // A computation or a process ended last at this time.
  };

  // cluster.cc feeds the roles and carries out their outputs.
  std::unique_ptr<sync::SyncPolicy> make_policy() const;
  void expect_policy();
  void take_in(Pid pid, core::Input& input);
  void perform(Pid pid, const core::Input& input);
  void carry_out(Pid pid, core::Output& output);
  void carry_out(Pid pid, core::Send& send);
  void carry_out(Pid pid, core::Compute& compute);
  void carry_out(Pid pid, const core::ComputeMore& more);
  void carry_out(Pid pid, const core::Cancel& cancel);
  void carry_out(Pid pid, core::Measure& measure);
  void carry_out(core::MakeInitial& initial);
  void carry_out(Pid pid, const core::SetTimer& timer);
  void carry_out(const core::Record& record);
  void carry_out(Pid pid, const core::Save& save);
  void save_cache(Pid pid);
  void carry_out(Pid pid, const core::Stop& stop);
  bool script_blocks(Pid pid);
  void begin_compute(Pid pid);
  void finish_compute(Pid pid, std::uint32_t serial);
  const Speed& speed_of(std::uint32_t worker) const;

  void take_end();
  bool is_over() const;
  void give_up(const std::string& why);
  void give_up_if_stuck();
  double share_done() const;
  bool is_cut_before(Time next);
  void sum_up();
  void source_failed(Pid pid, const std::string& why);
  void log(Pid pid, const std::string& text);
  void log_input(Pid pid, const core::Input& input);
  Time since_release() { return world_.now() - coordinator().stats().started; }
  NodeId node_of(Pid pid) const { return processes_[pid].node; }
  Slot& slot_of(std::uint32_t rank);
  core::ps::Coordinator& coordinator() { return *coordinator_; }

  // cluster_processes.cc starts and ends the processes.
  Pid start(NodeId node, Site site);
  void start_coordinator(Pid pid, const core::agent::Spawn& spawn);
  void start_worker(Pid pid, bool caches_model);
  void end_process(Pid pid, int exit_code, const std::string& why, bool returns = false);
  void end_script(Pid pid);
  void promote(Pid backup);
  void await_first_workers();
  void start_on_time(NodeId worker, Duration after);
  void report_death(NodeId worker, int exit_code, const std::string& why, bool returns);
  void report_earlier_deaths();
  void end_timetable();
  void plan_faults();
  void carry_out(const Fault& fault);
  bool is_last_copy(NodeId node) const;
  void kill(Pid pid, const Fault& fault);
  void bring_back(const Fault& fault);
  void resume(Pid pid);
  Duration boot_time() { return Duration{rng_.between(0, scenario_.start_within.count())}; }

  Scenario scenario_;
  SimOptions options_;
  ScaledSource source_;
  HeapPool pool_;
  World world_;
  Rng rng_;
  std::vector<Process> processes_;
  core::ps::Coordinator* coordinator_ = nullptr;  // This is the newest coordinator.
  Pid coordinator_pid_ = 0;
  std::optional<Time> coordinator_ended_;  // The run has ended then.
  core::Outputs outputs_;                  // All steps reuse this memory.
  Topology topology_;
  Network network_;
  Hosts hosts_;
  std::deque<Slot> slots_;
  std::vector<Queue> queues_;
  Activity activity_;
  std::optional<Audit> audit_;      // Only a checked run has one.
  std::optional<StepWatch> watch_;  // Only a run with an observer has one.
  std::optional<Time> cut_;         // Scenario::stop_at ends the run at this time.
  SimResult result_;
};

}  // namespace paceline::sim
