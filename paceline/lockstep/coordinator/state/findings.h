#pragma once

#include <optional>
#include <set>
#include <string>
#include <utility>

#include "paceline/core/verdict.h"
#include "paceline/lockstep/coordinator/state/metrics.h"

namespace paceline::lockstep {

// The Difference::kind of a run that has lost a worker's local steps.
inline constexpr const char* kLostChange = "lost_change";
// The kinds of two notes without text, in which a script tells the types of its gradients.
inline constexpr const char* kComputesInBFloat16 = "computes_in_bfloat16";
inline constexpr const char* kHasWideWeights = "has_wide_weights";  // Not all have bfloat16.
// The kind of a NoServers finding if the script must change before its steps can be shared.
inline constexpr const char* kStopped = "stopped";

// Keeps what the workers have found out about their script, and records the facts for the verdict.
// Each worker reports the same findings, so the user would otherwise see each warning many times.
// A finding may also make the run wait for stragglers.
class Findings {
 public:
  Findings(core::Outbox& out, Metrics& metrics) : out_(out), metrics_(metrics) {}

  void take(const protocol::Finding& finding);
  void take_if_any(const std::optional<protocol::Finding>& finding) {
    if (finding) take(*finding);
  }
  // Shows a fixed text of the coordinator. Unlike a Note, no worker can suppress it.
  void warn_once(const std::string& text);
  // Call it when the run would go on without a late worker. The first refusal says why.
  bool allow_taking_over();
  bool must_wait() const { return waits_.has_value(); }
  bool suits_servers() const { return suits_servers_; }
  bool is_stopped() const { return is_stopped_; }
  void note_merge();
  void note_lost_change();
  void note_rounded_gradient();
  void judge(const protocol::Position& position);  // The run has this replica now.
  void begin_phase();

 private:
  core::Outbox& out_;
  Metrics& metrics_;
  std::set<std::pair<protocol::Finding::Effect, std::string>> seen_;
  std::set<std::string> warnings_;
  std::optional<std::string> waits_;  // Why the run waits. Empty once the user knows.
  bool has_merged_ = false;
  bool is_stopped_ = false;
  bool suits_servers_ = true;  // It outlasts a phase, because a hint is about the whole script.
};

}  // namespace paceline::lockstep
