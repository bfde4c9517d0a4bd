#pragma once

#include <cstdint>
#include <optional>

#include "paceline/audit/judge.h"

namespace paceline::audit {

// What one worker's audits must know of its script.
struct SoloScript {
  sync::Batching batch;
  std::uint64_t capacity = 1;  // Maximum positions that the worker computes at once.
  bool may_count = false;      // See protocol::Auditing.
  bool may_overflow = false;   // The script scales its loss.
  bool must_split = false;     // See Choices.
};

// The audits that one worker makes alone, on weights that do not change meanwhile. It needs no
// other worker and no coordinator.
//
// The worker computes a few samples in two parts, and then twice as a whole. The parts must add up
// to the whole. The two wholes must be equal, or else the model carries state between its batches.
// A doubtful result leads to more passes.
class SoloAudit {
 public:
  explicit SoloAudit(const SoloScript& script);
  SoloAudit(const SoloAudit&) = delete;  // The judge refers to the other members.

  // Begins an audit before this step. `known` is the result that the run has followed so far.
  void begin(std::uint64_t step, protocol::AuditResult known);
  void use_whole_batches() { is_large_ = true; }  // From the next attempt on.
  void take(const protocol::Sketch& sketch);
  // Returns the passes that lack their sketches, or null if the audit has ended.
  std::optional<protocol::Audit> advance();
  const AuditDecision& decision() const { return decision_; }  // Of the last audit that has ended.

 private:
  void begin_attempt();
  void follow(AuditDecision::Next next);

  SoloScript script_;
  protocol::Enroll enrolled_;
  core::LockstepStats stats_;
  AuditJudge judge_;
  std::optional<AuditAttempt> attempt_;  // Null between two audits.
  protocol::Audit open_;                 // The attempt's passes that lack their sketches.
  AuditDecision decision_;
  std::uint64_t step_ = 0;
  bool is_large_ = false;
};

}  // namespace paceline::audit
