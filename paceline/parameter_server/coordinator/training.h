#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>

#include "paceline/core/rejoin_wait.h"
#include "paceline/parameter_server/coordinator/checkpointer.h"
#include "paceline/parameter_server/coordinator/compression_choice.h"
#include "paceline/parameter_server/coordinator/evaluations.h"
#include "paceline/parameter_server/coordinator/groups/regrouping.h"
#include "paceline/parameter_server/coordinator/guard/staleness_guard.h"
#include "paceline/parameter_server/coordinator/link_estimates.h"
#include "paceline/parameter_server/coordinator/lookahead_choice.h"
#include "paceline/parameter_server/coordinator/membership/quarantine.h"
#include "paceline/parameter_server/coordinator/membership/step_deadlines.h"
#include "paceline/parameter_server/coordinator/metrics.h"
#include "paceline/parameter_server/coordinator/push_queue.h"
#include "paceline/parameter_server/coordinator/reasons.h"
#include "paceline/parameter_server/coordinator/samples/leases.h"
#include "paceline/parameter_server/coordinator/samples/main_loop.h"
#include "paceline/parameter_server/coordinator/split_advice.h"
#include "paceline/parameter_server/coordinator/step_costs.h"
#include "paceline/parameter_server/coordinator/update_rule.h"

// A policy knows only that workers join, push and leave. A real run also has samples, several
// servers, repeated messages and workers that die in the middle of a push. Training translates
// between the two: feed() gives the policy one event, and carry_out() acts on the answer. Without
// it, each policy would have to handle all these faults itself.
namespace paceline::parameter_server {

// How a worker leaves the run.
enum class Departure : std::uint8_t {
  Orderly,  // It has said goodbye, and will not come back.
  Lost,     // It may have been in the middle of a batch, and may come back.
};

// The second stage of a coordinator. It tells the policy what the workers do, and turns the
// policy's answers into numbered decisions for the servers and leases for the workers.
//
// Invariants:
//   (1) the policy learns of a push once, when every server holds it;
//   (2) a worker that leaves gives its samples back, but its complete push still counts;
//   (3) the policy gets the next event only when its last decision is carried out. The exception
//       is a group of pushes that have waited for the servers, whose decisions count as one;
//   (4) once ending() is set, the model does not change any more.
class Training {
 public:
  struct Parts {
    const CoordinatorOptions& options;
    core::Outbox& out;
    Roster& roster;
    Strategy& strategy;
    DecisionLog& log;
    Evaluations& evaluations;
    Checkpointer& checkpointer;
    Metrics& metrics;
  };
  Training(Parts parts, RunState state);
  Training(const Training&) = delete;  // Its parts refer to each other.

  // Releases the workers that are ready. With `stop`, training ends at once instead.
  void start(const std::optional<core::Stop>& stop);
  void resize(std::uint32_t workers);

  // ---- workers, in their current incarnation
  void join(WorkerId worker);
  void take(WorkerId worker, const protocol::Ask& ask);
  void take(WorkerId worker, const protocol::Progress& progress);
  WorkerLease& lease_of(WorkerId worker) { return leases_[worker]; }
  // True: the worker stays until the servers have reported its last push.
  bool awaits_last_push(WorkerId worker, const protocol::Goodbye& goodbye);
  bool is_leaving(WorkerId worker) const { return leaving_.contains(worker); }
  void leave(WorkerId worker, Departure departure);  // The roster has removed it.
  // True: nothing happens in the run until one of these workers answers.
  bool waits_for(std::span<const WorkerId> workers) const;

  // ---- servers and timers
  // True: the report completes the push.
  bool take(std::uint32_t server, const protocol::Held& held);
  // failure: the exit code if the run cannot go on for lack of workers.
  void tick(ExitCode failure);
  void take_over_from_late_workers();  // Call it when the timer Wake fires.
  void decide_waiting_pushes();        // Call it when the timer Update fires.

  void checkpoint();          // Takes a checkpoint now.
  void request_checkpoint();  // The same, once the main script has sent its state.
  void evaluate_last();
  void stop_early();  // Ends the run successfully, unless it is ending already.

  // ---- the end
  // Ends training. The first reason counts.
  void end(core::Stop reason);
  const std::optional<core::Stop>& ending() const { return ending_; }  // null: training goes on

  Quarantine& quarantine() { return quarantine_; }
  const Ledger& ledger() const { return ledger_; }
  // Some worker has a step, or is about to ask for one.
  bool expects_push() const {
    return slots_.count(SlotState::Computing) + slots_.count(SlotState::Cancelled) > 0;
  }
  std::size_t undecided() const { return pushes_.size(); }

 private:
  using Event = decltype(sync::Event::what);
  // Pushes without a gradient since the last push that had one.
  struct EmptyPushes {
    std::uint64_t count = 0;
    WorkerId first_worker;
  };

  struct Answer {
    sync::Event event;
    sync::Decision decision;
  };

  void feed(Event event) { feed_together({event}); }
  void feed_together(std::vector<Event> events);
  void carry_out(std::span<const Answer> answers);
  void apply(std::span<const sync::Apply> updates, protocol::Decide& decide);
  std::vector<PendingPush> take_pushes(const sync::Apply& update, protocol::Decide& decide);
  void apply(std::vector<PendingPush> pushes, protocol::Decide& decide, bool is_merged = false);
  void return_to_calm_weights(protocol::Decide& decide);
  void make_synchronous();
  void compare_with_one_machine(const protocol::Update& update);
  void leave_out_outliers(std::vector<PendingPush>& pushes, protocol::Decide& decide);
  void note_contributions(const sync::Decision& decision);
  void drop(const PushId& push, protocol::Decide& decide);
  void cancel(WorkerId worker, protocol::Decide& decide);
  void tell_cancelled(WorkerId worker);
  void regroup();
  void release(WorkerId worker, protocol::Decide& decide);
  bool supply(WorkerId worker);
  void send_lease(WorkerId worker);
  void ask_evaluation(protocol::Decide& decide, bool is_last);
  void publish(protocol::Decide decide);
  protocol::RunProgress progress() const;

  void enter_policy(WorkerId worker);
  void take_over(WorkerId worker);
  void drain(WorkerId worker);
  void recall_drained();
  void go_on();
  void skip_stranded();
  void dismiss(WorkerId worker);
  sync::Pushed accept(const protocol::Held& held);
  void time_step(const PendingPush& push);
  void note_exchange(const PushId& push, std::optional<double> seconds);
  void note_empty(const PushId& push);
  void watch_the_quarantine(ExitCode failure);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  Roster& roster_;
  Strategy& strategy_;
  DecisionLog& log_;
  Evaluations& evaluations_;
  Checkpointer& checkpointer_;
  Metrics& metrics_;

  Version version_;
  Ledger ledger_;
  WorkerSlots slots_;
  std::unique_ptr<Assignment> assignment_;
  Leases leases_;
  PushTracker pushes_;
  UpdateRule update_rule_{options_, roster_, ledger_, metrics_.stats()};
  CompressionChoice compression_{options_, roster_.machines(), metrics_.stats(),
                                 strategy_.policy().is_asynchronous() && !strategy_.code()};
  Quarantine quarantine_;
  MainLoop main_loop_{options_, roster_, quarantine_};
  StalenessGuard guard_;
  StepDeadlines deadlines_;
  StepCosts costs_{metrics_.stats()};
  PushQueue queue_{{options_, out_, strategy_, *assignment_, slots_, pushes_}};
  LookaheadChoice lookahead_{
      {options_, roster_, strategy_, *assignment_, costs_, queue_, update_rule_, metrics_.stats()}};
  SplitAdvice split_advice_{roster_, strategy_, costs_, metrics_.stats()};
  LinkEstimates links_{roster_.machines(), metrics_.stats()};
  ReasonRelay reasons_{out_, metrics_.stats()};
  core::RejoinWait rejoin_{options_.timeouts, roster_.machines()};
  std::optional<Regrouping> regrouping_;  // With partitioned data.

  std::unique_ptr<CodeGroup> next_group_;  // Set between an update and the change of the groups.
  std::deque<std::vector<Event>> events_;  // The first group is being decided.
  std::map<WorkerId, Time>
      leaving_;  // Workers that have said goodbye, and whose last push the servers hold.
  EmptyPushes empty_;
  Time last_ready_at_{};  // when a worker was last ready
  std::optional<core::Stop> ending_;
};

}  // namespace paceline::parameter_server
