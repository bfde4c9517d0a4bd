#pragma once

#include <map>
#include <optional>
#include <utility>

#include "paceline/core/hang_detector.h"
#include "paceline/core/rejoin_wait.h"
#include "paceline/lockstep/coordinator/fallbacks.h"
#include "paceline/lockstep/coordinator/phases.h"
#include "paceline/lockstep/coordinator/shutdown.h"
#include "paceline/lockstep/coordinator/startup.h"

namespace paceline::lockstep {

// Leads a run of a script in lockstep. Each worker holds the whole model, so no server is
// needed. But somebody must decide who trains which samples, and which steps count. Otherwise
// workers that lose each other would apply different steps. This class admits workers, and passes
// their messages to the Training of the script's phase. It keeps nothing that a successor could not
// learn from the workers or a checkpoint.
//
// Invariant: the run has members only while it has a Training.
class Coordinator {
 public:
  Coordinator(Options options, BufferPool& pool,
              processing::Processor& processor = processing::serial_processor())
      : run_(std::move(options), pool, processor) {}

  core::Outputs step(Time now, const core::Input& input);
  const core::RunStats& stats() const { return run_.stats; }

 private:
  void on(const core::Started&);
  void on(const core::Received& received);
  void on(const core::PeerDown& down);
  void on(const core::TimerFired& fired);
  void on(const core::ProcessDied& died);
  void on(const core::MachinesChanged& changed);
  void on(const core::StopRequested& request);
  void on(const core::Saved& saved);
  void on(const core::SaveNow&);
  void on(const core::Resumed& resumed);
  template <typename Other>
  void on(const Other&) {}

  void from_member(WorkerId worker, const protocol::Message& message, const Payload& payload);
  void relay_decisions(WorkerId from, const Payload& decisions);
  bool is_early(WorkerId worker) const { return !script_ && startup_.is_early(worker); }
  void enroll(WorkerId worker, const protocol::Enroll& script);
  void enroll(WorkerId worker, const Member& held);
  void update_phase();
  void stop_awaiting_outsiders();
  Status admit(const protocol::Enroll& script);
  void remove(WorkerId worker, std::optional<core::Failure> failure);
  void advance();
  void advance_without_workers();
  void advance_shutdown();
  StartStage start_stage() const;
  WorkStage work_stage() const;
  bool has_gathered() { return startup_.is_over() && !phases_.is_gathering(); }
  // The workers of an earlier coordinator have a model, which must be saved.
  bool has_trained() const { return run_.progress.has_begun() || run_.options.history.term > 0; }
  void end(core::Stop reason);
  void finish(const core::Stop& stop);
  void end_if_stalled();

  RunState run_;
  Startup startup_{run_};
  Phases phases_{run_};
  core::RejoinWait rejoin_{run_.options.timeouts, run_.machines};
  core::HangDetector hangs_{run_.options.timeouts.hang, run_.out, run_.metrics.for_alerts()};
  std::optional<protocol::Enroll> script_;  // As described by the first worker of this host.
  std::optional<Training> training_;        // Null until `script_` is known. One for each phase.
  std::optional<Shutdown> shutdown_;
  std::map<WorkerId, Member> early_;  // Workers that enrolled before `script_` was known.
  Payload decisions_;                 // Payload of the last protocol::Decisions.
  Time recorded_{};
  bool is_finished_ = false;
};

}  // namespace paceline::lockstep
