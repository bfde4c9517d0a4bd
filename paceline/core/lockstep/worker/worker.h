#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/lockstep/worker/courier.h"
#include "paceline/core/lockstep/worker/stepper.h"
#include "paceline/core/lockstep/worker/stopwatch.h"

namespace paceline::core::lockstep {

struct WorkerOptions {
  WorkerId id;
  std::string coordinator;  // its address
  protocol::Enroll script;
  std::uint64_t seed = 1;
  Duration step_floor{};  // Least time for a whole batch. A part takes its share of that.
  // The first weights become its base, so that a worker on another host may need no copy.
  bool keeps_origin = false;
};

// The role of one script under split batches. The driver calls step(), and the script calls the
// other methods. Nothing blocks, and the caller serialises all calls. A script's call may queue
// outputs, which the next step() returns.
//
// Invariants:
//   (1) a broken link abandons all rounds, so no message is ever repeated;
//   (2) the worker reports and gives its replica only between two steps.
class Worker {
 public:
  Worker(WorkerOptions options, BufferPool& pool);
  Worker(const Worker&) = delete;  // Its parts refer to each other.

  // Replaces the worker with one for the script's next phase, on the same link. The script calls
  // this between two steps, after flush(). The old gradient() and model() become invalid.
  static void begin_phase(std::unique_ptr<Worker>& worker, Time now, protocol::Enroll script);

  // SaveNow, and StopRequested::saves_cache, make it emit a Save of its replica between two steps.
  // TimerFired{TimerId::Wake} does nothing but fetch the queued outputs.
  Outputs step(Time now, const Input& input);
  bool has_outputs() const { return !outputs_.empty(); }

  // ---- between two steps. The script repeats each call until Train, Return, Behind or Over.

  // The script's loop is in that epoch, and ends before the step `until`. Return may also mean that
  // the replica has reached `sync_step` (protocol::Report).
  Action next(Time now, std::uint64_t epoch, std::uint64_t until, std::uint64_t sync_step = 0);
  // The script has left its loop early. This merges its local steps.
  Action flush(Time now);
  // The script has ended. Its replica stays available until Over.
  Action finish(Time now, bool is_sound);
  // Like finish(), but it answers Return if the main script begins another training.
  Action linger(Time now, bool is_sound) {
    return is_woken_ ? Action::Return : finish(now, is_sound);
  }
  // After Snapshot, the argument has the state. The worker copies model() unless it has a model.
  void done(Time now, Replica snapshot = {});
  // The caller has spent this time on copying or encoding. The worker itself counts the time from a
  // merge's action to done().
  void count_overhead(Duration overhead) { stepper_.count_overhead(overhead); }

  // ---- in a step

  // With Mode::Exact and Mode::Coded the script exchanges gradient() after each backward pass. It
  // calls ready() as Encoder::ready() says, and then await_mean() until that does not say Wait.
  //
  // Under a code a step has one such exchange. The script calls await_mean() after the last pass,
  // or after any pass if has_outcome(). Before its first pass, it may add up a number of all
  // workers without the code: it gives the number as `weight`, with the vector's size as `offset`.
  void ready(Time now, std::size_t offset, double weight);
  // If Turn::is_screened, the script gives the norm of its gradient before each update, and without
  // an exchange also after the backward pass. False: the script ends the step without an update.
  bool may_apply(double norm) { return stepper_.may_apply(norm); }
  bool has_outcome() const { return stepper_.has_outcome(); }
  Outcome await_mean(Time now);
  // The caller delays a ready() with offset 0, and end_step(), until this time.
  Time floor() const { return stepper_.floor(options_.step_floor); }
  // `sample` has the same few weights on all workers, or is empty.
  void end_step(Time now, std::vector<float> sample = {});
  // The script can no longer undo the step. It calls this before an update at the latest.
  void pin_step() { stepper_.pin_step(); }
  // The script has undone the step, after Void or a refusal. The run assigns the step again.
  void abort_step(Time now);
  void add_finding(Time now, protocol::Finding finding);  // at any time
  void share_decisions(Time now, Payload decisions);      // at any time
  // Returns the last payload of protocol::Decisions, or null if the script has it already.
  Payload take_decisions() { return std::exchange(new_decisions_, nullptr); }

  std::span<float> gradient() { return stepper_.gradient(); }  // The header comes first (Layout).
  std::span<float> model() { return stepper_.model(); }
  std::span<const float> base() const { return stepper_.base(); }
  double change_bits() const { return stepper_.change_bits(); }
  const Turn& turn() const { return stepper_.turn(); }
  const protocol::Position& position() const { return stepper_.position(); }
  Payload state() const { return restoring_; }
  double weight() const { return stepper_.weight(); }
  std::uint64_t run_epoch() const { return over_ ? over_->run_epoch : position().epoch; }
  const std::optional<Stop>& ending() const { return ending_; }

 private:
  // The script has said this in its last call.
  struct Loop {
    std::uint64_t epoch = 0;
    std::uint64_t until = 0;
    bool has_ended = false;
    bool is_sound = true;
    std::uint64_t sync_step = 0;
  };
  struct Leaving {
    StopRequested request;
    Time since{};
  };

  void on(const Started&);
  void on(const PeerUp& up);
  void on(const PeerDown& down);
  void on(const Received& received);
  void on(const TimerFired& fired);
  void on(const SaveNow&) { saves_ = true; }
  void on(const StopRequested& request);
  template <typename Other>
  void on(const Other&) {}

  void take(const protocol::Assign& assign, const Payload&);
  void take(const protocol::Reroute& reroute, const Payload&);
  void take(const protocol::Mean& mean, const Payload& payload);
  void take(const protocol::Merged& merged, const Payload& payload);
  void take(const protocol::Commit& commit, const Payload&) { stepper_.take(commit); }
  void take(const protocol::Extend& question, const Payload&) { stepper_.take(question); }
  void take(const protocol::Abandon& abandon, const Payload&) { stepper_.abandon(abandon.round); }
  void take(const protocol::Flush& flush, const Payload&) { flushed_ = flush.round; }
  void take(const protocol::RollCall& call, const Payload&) { roll_call_ = call.round; }
  void take(const protocol::Finding& finding, const Payload&) { stepper_.take(finding); }
  void take(const protocol::Ready&, const Payload&) { is_woken_ = true; }
  void take(const protocol::Check&, const Payload&) { must_check_ = true; }
  void take(const protocol::EpochOver& over, const Payload&) { over_ = over; }
  void take(const protocol::FetchReplica& fetch, const Payload&) { courier_.take(fetch); }
  void take(const protocol::ReplicaOffer& offer, const Payload&);
  void take(const protocol::Chunk& chunk, const Payload& payload);
  void take(const protocol::ChunksTaken& taken, const Payload&) { courier_.take(taken); }
  void take(const protocol::Spare& spare, const Payload&) { courier_.take(spare); }
  void take(const protocol::Decisions&, const Payload& payload);
  void take(const protocol::Probe& probe, const Payload& payload);
  void take(const protocol::Interrupt& interrupt, const Payload&);
  void take(const protocol::Expelled& expelled, const Payload&);
  void take(const protocol::Finish& finish, const Payload&) { leave(finish.why); }
  void take(const protocol::Goodbye&, const Payload&) { leave("the run goes on without it"); }
  template <typename Other>
  void take(const Other&, const Payload&) {}

  std::optional<Action> duty();
  std::optional<Action> wind_down();
  Action answer(Action action);
  void give_replica(const Replica& replica);
  void enroll();
  void report();
  void leave(const std::string& why);
  void stop(ExitCode exit_code, std::string why);

  WorkerOptions options_;
  BufferPool& pool_;
  Outputs outputs_;
  Outbox out_;
  Stepper stepper_;
  Stopwatch stopwatch_;
  Courier courier_{options_.script, out_, pool_};

  bool is_linked_ = false;
  // Enrollments in later phases without their Ready. Messages before it belong to an old phase.
  std::uint32_t unanswered_ = 0;
  Time waits_until_{};  // End of the wait for a new coordinator, if the worker leaves.
  std::optional<protocol::Report> reported_;  // Null on a new link.
  std::optional<Loop> loop_;                  // Null until the script asks, also after Restore.
  Action doing_ = Action::Wait;               // The action that awaits the script's done().
  Time doing_since_{};
  std::uint64_t flushed_ = 0;  // Last round that the coordinator wants to end.
  std::uint64_t roll_call_ = 0;
  std::vector<protocol::Finding> findings_;
  std::optional<protocol::EpochOver> over_;
  bool is_behind_ = false;  // The script passes epochs, and its position stays where it was.
  bool must_check_ = false;
  bool is_woken_ = false;
  bool saves_ = false;
  Payload restoring_;
  Payload decisions_;  // The last ones that it has sent or received, for a new coordinator.
  Payload new_decisions_;
  std::optional<Leaving> leaving_;
  std::optional<Stop> ending_;
};

}  // namespace paceline::core::lockstep
