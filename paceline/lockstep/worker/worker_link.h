#pragma once

#include <deque>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

// A worker's link to the coordinator, and its way out of the run. It outlives the script's phases.
//
// Invariants:
//   (1) no message crosses from one link to the next, or from an old phase to a new one;
//   (2) each new link gets the script's findings and decisions again;
//   (3) the worker stops once.
class WorkerLink {
 public:
  WorkerLink() { set_time({}); }
  WorkerLink(const WorkerLink&) = delete;  // The outbox refers to the outputs.

  void set_time(Time now) { out_.begin(now, outputs_); }
  core::Outbox& out() { return out_; }
  bool has_outputs() const { return !outputs_.empty(); }
  core::Outputs take_outputs() { return std::exchange(outputs_, {}); }

  void connect(const std::string& coordinator);
  void on_up(const protocol::Enroll& script, const std::optional<Replica>& backup);
  void begin_phase(const protocol::Enroll& script, bool is_same_training);
  void on_down(const std::string& why);
  void tick();
  bool is_up() const { return is_up_; }
  bool admit(const protocol::Message& message);  // Returns false if it belongs to an old phase.

  // The script may call these at any time. A message is lost while the link is down.
  void send(protocol::Message message, const Payload& payload = {}) {
    if (is_up_) out_.send(kCoordinator, std::move(message), payload);
  }
  void add_finding(protocol::Finding finding);
  void share_decisions(Payload decisions);
  // Returns the last payload of protocol::Decisions, or null if the script has it already.
  Payload take_decisions() { return std::exchange(new_decisions_, nullptr); }
  void receive_decisions(const Payload& decisions) { decisions_ = new_decisions_ = decisions; }
  // The payloads of protocol::SharedEvaluation wait in a queue. A full queue drops the oldest one.
  void receive_evaluation(const Payload& payload);
  Payload take_evaluation();  // Returns null if the queue is empty.

  void request_save() { wants_save_ = true; }
  bool wants_save() const { return wants_save_; }
  void save(core::Save save);
  void request_stop(const core::StopRequested& request);
  void take(const protocol::Interrupt& interrupt);
  void leave(const std::string& why);  // The reason of an earlier request replaces `why`.
  void leave_if_overdue();
  void stop(ExitCode exit_code, std::string why);
  const std::optional<core::Stop>& ending() const { return ending_; }

 private:
  void enroll(const protocol::Enroll& script, const std::optional<Replica>& backup);

  core::Outputs outputs_;
  core::Outbox out_;
  bool is_up_ = false;
  std::uint32_t unanswered_ = 0;  // Enrollments in later phases without their Ready.
  Time waits_until_{};            // End of the wait for a new coordinator, if the worker leaves.
  std::vector<protocol::Finding> findings_;
  Payload decisions_;  // The last ones that it has sent or received.
  Payload new_decisions_;
  std::deque<Payload> evaluations_;
  std::size_t evaluation_bytes_ = 0;
  bool wants_save_ = false;
  std::optional<core::StopRequested> leaving_;
  Time leaves_since_{};
  std::optional<core::Stop> ending_;
};

}  // namespace paceline::lockstep
