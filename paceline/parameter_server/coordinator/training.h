#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>

#include "paceline/parameter_server/coordinator/membership/shortage_watch.h"
#include "paceline/parameter_server/coordinator/membership/step_deadlines.h"
#include "paceline/parameter_server/coordinator/publisher.h"
#include "paceline/parameter_server/coordinator/samples/main_loop.h"
#include "paceline/parameter_server/coordinator/split_advice.h"
#include "paceline/parameter_server/coordinator/step_terms.h"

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

// The second stage of a coordinator. It tells the policy what the workers do, and moves them into
// and out of the policy. Updates and StepTerms fill in each decision, and Publisher sends it.
//
// Invariants:
//   (1) the policy learns of a push once, when every server holds it;
//   (2) a worker that leaves gives its samples back, but its complete push still counts;
//   (3) the policy gets the next event only when its last decision is carried out. The exception
//       is a group of pushes that have waited for the servers, whose decisions count as one;
//   (4) once ending() is set, the model does not change any more.
class Training {
 public:
  Training(SharedParts& run, RunState state);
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
  void tick();
  void take_over_from_late_workers();  // Call it when the timer Wake fires.
  void decide_waiting_pushes();        // Call it when the timer Update fires.

  // ---- the end
  // Ends training. The first reason counts.
  void end(core::Stop reason);
  void stop_early();  // Ends the run successfully, unless it is ending already.
  const std::optional<core::Stop>& ending() const { return ending_; }  // null: training goes on

  Publisher& publisher() { return publisher_; }
  Quarantine& quarantine() { return quarantine_; }
  const Ledger& ledger() const { return ledger_; }
  // Some worker has a step, or is about to ask for one.
  bool expects_push() const {
    return slots_.count(SlotState::Computing) + slots_.count(SlotState::Cancelled) > 0;
  }
  std::size_t undecided() const { return pushes_.size(); }

 private:
  using Event = decltype(sync::Event::what);

  void feed(Event event) { feed_together({event}); }
  void feed_together(std::vector<Event> events);
  void carry_out(std::span<const PolicyAnswer> answers);
  void make_synchronous();
  void note_contributions(const sync::Decision& decision);
  void cancel(WorkerId worker, protocol::Decide& decide);
  void tell_cancelled(WorkerId worker);
  void regroup();
  void release(WorkerId worker, protocol::Decide& decide);
  void send_lease(WorkerId worker);

  void enter_policy(WorkerId worker);
  void take_over(WorkerId worker);
  void drain(WorkerId worker);
  void recall_drained();
  void go_on();
  void skip_stranded();
  void dismiss(WorkerId worker);
  sync::Pushed accept(const protocol::Held& held);

  SharedParts& run_;
  const CoordinatorOptions& options_ = run_.options;
  core::Outbox& out_ = run_.out;
  Roster& roster_ = run_.roster;
  Strategy& strategy_ = run_.strategy;
  Metrics& metrics_ = run_.metrics;

  Ledger ledger_;
  WorkerSlots slots_;
  std::unique_ptr<Assignment> assignment_;
  Leases leases_;
  PushTracker pushes_;
  Quarantine quarantine_;
  MainLoop main_loop_{options_, roster_, quarantine_};
  StepDeadlines deadlines_;
  StepCosts costs_{run_.stats};
  SplitAdvice split_advice_{roster_, strategy_, costs_, run_.stats};
  PushQueue queue_{{options_, out_, strategy_, *assignment_, slots_, pushes_}};
  std::optional<Regrouping> regrouping_;  // With partitioned data.
  Updates updates_;
  StepTerms terms_{
      run_, {ledger_, *assignment_, leases_, pushes_, costs_, queue_, updates_, regrouping_}};
  Publisher publisher_{run_, ledger_, updates_, queue_};
  ShortageWatch shortage_{run_, quarantine_, updates_.guard().norms()};

  std::unique_ptr<CodeGroup> next_group_;  // Set between an update and the change of the groups.
  std::deque<std::vector<Event>> events_;  // The first group is being decided.
  std::map<WorkerId, Time>
      leaving_;  // Workers that have said goodbye, and whose last push the servers hold.
  std::optional<core::Stop> ending_;
};

}  // namespace paceline::parameter_server
