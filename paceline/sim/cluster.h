#pragma once

#include <array>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <variant>
#include <vector>

#include "paceline/core/coordinator/coordinator.h"
#include "paceline/core/server/replica.h"
#include "paceline/core/worker/evaluator.h"
#include "paceline/core/worker/worker.h"
#include "paceline/sim/checkers.h"
#include "paceline/sim/network.h"
#include "paceline/sim/simulate.h"
#include "paceline/sim/world.h"

namespace paceline::sim {

// Of the run, for a checker; null: it has none.
std::unique_ptr<coding::GradientCode> code_of(const Scenario& scenario);

// The processes of a run, driven on virtual time as node/ drives live ones, with the scenario's
// faults, and, if asked for, the checkers after each event.
class Cluster final : public Host {
 public:
  Cluster(const Scenario& scenario, const SimOptions& options, core::GradientSource& source);
  SimResult run();

  NodeId node_of(Pid pid) const override { return processes_[pid].node; }
  bool is_alive(Pid pid) const override { return processes_[pid].is_alive; }
  bool answers(Pid pid) const override {
    return processes_[pid].is_alive && !processes_[pid].is_paused;
  }
  std::optional<Pid> at(const std::string& address) const override;
  void deliver(Pid pid, core::Input input) override;
  void receive(Pid pid, core::Input& received) override;
  void fail(const std::string& what) override;

 private:
  using Part = std::variant<std::monostate, std::unique_ptr<core::Coordinator>,
                            std::unique_ptr<core::ReplicatedServer>, std::unique_ptr<core::Worker>,
                            std::unique_ptr<core::Evaluator>>;
  struct alignas(64) Process {  // what each event needs comes first
    NodeId node;
    bool is_alive = true;
    bool is_paused = false;
    bool computes = false;
    Part role;
    std::unique_ptr<core::Trainer> trainer;             // Only a worker has one.
    std::array<std::uint64_t, core::kTimers> timers{};  // [TimerId]: which one is set; 0: none
    std::uint64_t life = 0;
    std::optional<core::Compute> computing;
    std::optional<core::WriteOptimizer> then_write;  // It waits for that computation.
    core::GradientComputed made;                     // the last push, if checked
    std::uint64_t compute = 0;       // its number; a plan to end another one is void
    Duration batch_takes{};          // of that one
    bool is_cancelled = false;       // that one
    std::vector<core::Input> inbox;  // while it is paused
    Time progressed{};
    Incarnation incarnation = 0;  // as of its last Welcome
  };
  // A server's pushes, one after the other.
  struct Queue {
    Time free{};
    std::uint64_t pushes = 0;
    Duration waited{};
    Duration busy{};
  };

  // cluster.cc: what goes into the roles and comes out
  std::unique_ptr<sync::SyncPolicy> make_policy() const;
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
  void carry_out(Pid pid, const core::Stop& stop);
  void finish_compute(Pid pid, std::uint64_t number);
  const Speed& speed_of(std::uint32_t worker) const;

  bool is_over() const;
  void give_up(const std::string& why);
  void look_for_life();
  double share_done() const;
  bool is_cut_before(Time next);
  void sum_up();
  void source_failed(Pid pid, const std::string& why);

  void observe_pushed(const core::Input& input, std::uint64_t steps_before);
  void observe(const core::Send& send);
  std::uint64_t steps_of_held(Pid pid, const core::Input& input);
  Time since_release() { return world_.now() - coordinator().stats().started; }

  // cluster_processes.cc: how they begin and end, and what befalls them
  void plan_starts();
  void start(NodeId node);
  void tell_who_is_gone(Pid coordinator);
  void end_process(Pid pid, int exit_code, const std::string& why, bool returns = false);
  void plan_faults();
  void carry_out(const Fault& fault);
  void restart(const Fault& fault);
  bool replace(NodeId server);
  bool rolls_back(NodeId lost);
  void begin_anew_if_needed();
  void end_frozen_servers();
  void take_place(Pid replica);
  void go_on(Pid pid);
  std::vector<Pid> processes_at(NodeId node) const;

  // cluster_checks.cc: the promises
  void see_input(Pid pid, const core::Input& input);
  void see_send(Pid pid, const core::Send& send);
  void told(const Process& process, Incarnation incarnation);
  void check_progress();
  void check_end();
  void fold(std::uint64_t word) { hash_ = (hash_ ^ word) * 0x100000001b3U; }
  void fold(std::string_view text);
  void log(Pid pid, const std::string& text);
  core::Coordinator& coordinator() { return *coordinator_; }

  Scenario scenario_;
  SimOptions options_;
  core::GradientSource& source_;
  HeapPool pool_;
  World world_;
  Rng rng_;
  std::vector<StepClock> step_clocks_;  // [workers]
  std::vector<Process> processes_;
  std::map<std::string, std::vector<Pid>> at_address_;  // those that live, the last one last
  core::Coordinator* coordinator_ = nullptr;            // the last one
  Pid coordinator_pid_ = 0;
  core::Outputs outputs_;  // of the role that has just stepped
  std::uint64_t computes_ = 0;
  Network network_;
  std::unique_ptr<SyncChecker> sync_;                   // null: unchecked, or a policy of one's own
  std::unique_ptr<UpdateChecker> updates_;              // null: unchecked
  std::vector<Step> computed_;                          // [workers] over all lives
  std::vector<std::vector<const Fault*>> step_faults_;  // [workers]: those still to come
  std::vector<Queue> queues_;                           // [servers]
  std::set<std::uint32_t> replicated_;                  // servers whose replica could take over
  std::map<NodeId, int> returning_;                     // killed, and not started again yet
  std::size_t alive_ = 0;                               // processes
  std::size_t paused_ = 0;                              // of those
  std::size_t computing_ = 0;                           // those that compute a gradient
  Time moved_{};                   // a gradient was finished last, or a process ended
  std::optional<Time> cut_;        // when the run is, once that is known
  std::uint64_t observed_ = 0;     // decisions
  std::vector<PushId> released_;   // [workers]: the last release observed
  std::map<PushId, Time> untold_;  // dropped, and its worker does not know
  std::map<std::pair<NodeId, std::uint64_t>, protocol::InFlight>
      underway_;                                     // by worker and attempt
  std::shared_ptr<const core::Checkpoint> on_disk_;  // the newest whole one
  bool begins_anew_ = false;                         // the last coordinator, with new servers
  bool may_be_torn_ = false;
  std::uint64_t hash_ = 0xcbf29ce484222325U;
  std::uint64_t lives_ = 0;
  std::uint64_t timers_set_ = 0;
  std::uint64_t events_ = 0;
  Time progressed_{};
  std::uint64_t seen_number_ = 0;
  std::optional<Time> coordinator_ended_;
  SimResult result_;
};

}  // namespace paceline::sim
