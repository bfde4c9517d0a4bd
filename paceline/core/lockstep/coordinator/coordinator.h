#pragma once

#include <map>
#include <optional>
#include <string>

#include "paceline/core/hang_detector.h"
#include "paceline/core/lockstep/coordinator/phases.h"
#include "paceline/core/lockstep/coordinator/training.h"
#include "paceline/core/quorum.h"

namespace paceline::core::lockstep {

// Leads a run of a script with split batches. It needs no servers. It admits workers, waits for the
// first ones, passes their messages to Training, and saves the best replica at the end.
class Coordinator {
 public:
  Coordinator(Options options, BufferPool& pool);
  Coordinator(const Coordinator&) = delete;  // Its parts refer to each other.

  Outputs step(Time now, const Input& input);
  const RunStats& stats() const { return stats_; }

 private:
  struct Ending {
    Stop reason;
    Time since{};
    std::uint64_t batches = 0;  // Batches that the saved model of a complete run must have.
    bool is_saved = false;      // The last checkpoint is being written.
  };

  void on(const Started&);
  void on(const Received& received);
  void on(const PeerDown& down);
  void on(const TimerFired& fired);
  void on(const ProcessDied& died);
  void on(const MachinesChanged& changed);
  void on(const StopRequested& request);
  void on(const Saved& saved);
  void on(const SaveNow&);
  void on(const LeaseRenewed&);
  template <typename Other>
  void on(const Other&) {}

  // False: the message does not fit.
  bool from_member(WorkerId worker, const protocol::Message& message, const Payload& payload);
  void relay_decisions(WorkerId from, const Payload& decisions);
  void watch(WorkerId worker, const protocol::Activity& activity);
  bool is_early(WorkerId worker) const;
  void admit_early();
  void hold_back(WorkerId worker, const protocol::Message& message);
  void enroll(WorkerId worker, const protocol::Enroll& script);
  void enroll(WorkerId worker, const Presence& held);
  void follow_phases();
  Status admit(const protocol::Enroll& script);
  void remove(WorkerId worker, std::optional<Failure> failure);
  bool may_start();
  bool has_regathered();
  bool has_quorum();
  bool needs_a_worker() const;
  void advance();
  void end(Stop reason);
  bool awaits_main_worker();
  bool lacks_the_result() const;
  void advance_ending();
  void finish(const Stop& stop);
  void end_if_stalled();
  void record();

  Options options_;
  BufferPool& pool_;
  Outbox out_;
  RunStats stats_;
  Members members_;
  Phases phases_{options_.history, members_, out_};
  Guard guard_{out_, stats_};  // Its norms and strikes protect the first steps of a new phase.
  HangDetector hangs_{options_.timeouts.hang, out_, stats_};
  Quorum quorum_{options_.quorum, members_.machines()};
  std::optional<protocol::Enroll> script_;  // As described by the first worker of this host.
  std::optional<Training> training_;        // Null until `script_` is known. One for each phase.
  std::map<WorkerId, Presence> early_;      // Workers that enrolled before `script_` was known.
  Payload decisions_;                       // Payload of the last protocol::Decisions.
  Time began_{};
  bool has_started_ = false;  // The first workers are there.
  Reminder reminder_;
  Time recorded_{};
  std::optional<Ending> ending_;
  bool is_finished_ = false;
};

}  // namespace paceline::core::lockstep
