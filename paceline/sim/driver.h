#pragma once

#include <array>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/sim/hosts.h"
#include "paceline/sim/simulate.h"

namespace paceline::sim {

inline constexpr Duration kDeathNoticed = std::chrono::milliseconds(5);
inline constexpr const char* kNoEnd = "invariant 5: nothing is left to happen, and no end";

// The part of a process that the Driver knows. Each engine adds its roles.
struct ProcessState {
  NodeId node;
  bool is_alive = true;
  Time paused_until{};
  std::list<std::function<void()>> deferred;          // Actions that wait for the end of a pause.
  std::array<std::uint32_t, core::kTimers> timers{};  // Newest ticket of each timer.
};

// The Driver runs processes on virtual time, as runtime/ runs live ones. It owns the event queue,
// the network and the hosts, whose agents start and end the processes. Each engine derives from it,
// and adds its roles: see parameter_server/cluster.h and lockstep/run.h. The classes of tests/sim
// derive from those two, and add checkers, more faults, and scripts that the agents start.
class Driver : public Children {
 protected:
  // `scenario`, `options` and `result` outlive the driver.
  Driver(Scenario& scenario, const cluster::Options& agents, const SimOptions& options,
         bool is_checked, SimResult& result);

  // ---- An engine implements these.
  virtual Pid start_child(Site site, const cluster::Spawn& spawn) = 0;
  virtual void start_scheduled(NodeId worker, Site site) = 0;   // See has_timetable().
  virtual void perform(Pid pid, const core::Input& input) = 0;  // Steps the process's role.
  virtual void on_output(Pid pid, core::Output& output) = 0;    // The driver's own turn follows.
  virtual void on_end(Pid pid, const ProcessEnd& end) = 0;
  virtual void after_event() {}
  virtual bool is_over() = 0;

  // Returns false if Scenario::stop_at has cut the run.
  bool run_events();
  void give_up(const std::string& why);
  void sum_up(core::RunStats stats);
  const core::RunStats* newest_stats() const { return stats_; }  // Null without a coordinator.

  // ---- processes
  std::optional<Pid> spawn(Site site, const cluster::Spawn& spawn) override;
  Pid start(ProcessState& process, NodeId node, Site site);  // `process` keeps its address.
  // Reports a coordinator's statistics to its agent. Returns false if a newer coordinator exists.
  bool adopt_coordinator(Pid pid, std::uint64_t term, const core::RunStats& stats, Duration every);
  void end_process(Pid pid, int exit_code, const std::string& why, bool returns = false);
  void kill(Pid pid, const std::string& why) override { end_process(pid, -9, why); }
  void pause(Pid pid, Duration length) override;
  // A worker that says goodbye gets `request`.
  void plan_departures(const core::StopRequested& request);
  void depart(Pid pid, const Departure& departure, const core::StopRequested& request);
  NodeId node_of(Pid pid) const { return states_[pid]->node; }
  bool is_alive(Pid pid) const final { return states_[pid]->is_alive; }
  bool answers(Pid pid) const final {
    return is_alive(pid) && world_.now() >= states_[pid]->paused_until;
  }

  // ---- inputs and outputs
  void deliver(Pid pid, core::Input input) final;
  void take_in(Pid pid, core::Input& input);  // Like deliver(), but within the current event.
  void when_awake(Pid pid, Time at, std::function<void()> action);
  void carry_out_all(Pid pid, core::Outputs& outputs);
  // The step has taken `length`. Its outputs and all further inputs wait for its end.
  void carry_out_after(Pid pid, Duration length, core::Outputs outputs);

  void fail(const std::string& what) override;  // Ignores an empty text.
  void note(Site site, const std::string& text) override;
  void log(Pid pid, const std::string& text);

  Scenario& scenario_;
  const SimOptions& options_;
  const bool is_checked_;
  SimResult& result_;
  HeapPool pool_;
  World world_;
  Rng rng_;
  Topology topology_;
  Network network_;
  Hosts hosts_;
  std::vector<ProcessState*> states_;
  Pid coordinator_pid_ = 0;    // The newest coordinator.
  std::optional<Time> ended_;  // End of the run. Some processes may live longer.

  Duration boot_time() { return Duration{rng_.between(0, scenario_.start_within.count())}; }

 private:
  void take_end();
  double share_done() const;
  bool is_ready(Pid pid) const { return answers(pid) && states_[pid]->deferred.empty(); }
  void defer(Pid pid, std::function<void()> action);
  void plan_wake(Pid pid);
  void set_timer(Pid pid, const core::SetTimer& timer);
  void schedule(NodeId worker, Site site, Duration after);
  void report_death(NodeId worker, int exit_code, const std::string& why, bool returns);

  const core::RunStats* stats_ = nullptr;  // Statistics of the newest coordinator.
  std::uint64_t term_ = 0;
  std::map<NodeId, int> scheduled_;  // Number of planned starts of each worker on the timetable.
};

}  // namespace paceline::sim
