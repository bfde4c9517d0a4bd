#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/audit/attempt.h"
#include "paceline/core/run_stats.h"

namespace paceline::audit {

// The user's options that matter to an audit.
struct Choices {
  bool is_exact = false;     // The user accepts no small error.
  bool must_split = false;   // The user wants parts, whatever an audit finds.
  bool offers_exact = true;  // A hint may recommend --exact.
};

// What follows from an attempt.
struct AuditDecision {
  enum class Next : std::uint8_t {
    Control,  // The attempt goes on with the controls, because rounding may explain a difference.
    Extend,   // It goes on with repeats and cross-checks.
    Enlarge,  // It goes on with the whole batch, and with parts like the real ones.
    Retry,    // A new attempt takes the next batch.
    End,      // The audit is over.
  };
  Next next = Next::End;
  protocol::AuditResult audit_result = protocol::AuditResult::None;
  std::vector<protocol::Finding> findings = {};
  std::string warning = {};  // Why the shared steps are unchecked if the run ends now.
  double limit = 0;          // Of an audit that has passed, as in Comparison.
  // Why the batches must stay whole, and what the user can do. Both are empty if they need not.
  std::string cause = {};
  std::string advice = {};
};

// Turns the sketches of an audit into rules for the parts, and into reasons for the verdict.
//
// A few samples show most faults better than a whole batch does, but they exaggerate the error. So
// parts of real size must confirm it.
//
// A wrong refusal costs the whole speed-up, so a small or doubtful error must show in two batches.
// A single ReLU whose input is rounded to the other side of 0 can cause such an error.
// If other samples pass, the run shares its steps, but the verdict keeps the error.
class AuditJudge {
 public:
  AuditJudge(const protocol::Enroll& script, const core::LockstepStats& stats, Choices user)
      : script_(script), stats_(stats), user_(user) {}

  // Whether the audits have seen arithmetic below float32.
  bool has_seen_rounding() const { return has_seen_rounding_; }
  bool wants_large_parts() const { return suspicion_.has_value(); }
  // Returns null while sketches are missing. `step` is the first step of the attempt.
  std::optional<AuditDecision> judge(const AuditAttempt& attempt, std::uint64_t step,
                                     bool may_overflow);
  // Call it if the same gradient has led the auditors and the reference worker to different
  // weights. Their scripts then change the weights outside the shared update.
  AuditDecision judge_stray_update();
  // The attempt has shown nothing. The audit ends unchecked if that happens again and again.
  AuditDecision retry(const std::string& why);
  AuditDecision give_up(const std::string& why);

 private:
  // What the complete passes of an attempt mean. The first case that fits holds.
  enum class Case : std::uint8_t {
    NoGradient,        // There is no gradient to compare.
    Unseeded,          // The passes have had different random numbers.
    Passed,            // The parts add up, or have a small error that the verdict names already.
    NeedsControls,     // Rounding may explain the difference.
    NeedsRepeats,      // A schedule in the loss may explain it.
    NeedsRealParts,    // Small parts exaggerate it.
    NeedsSecondBatch,  // It is small or doubtful, and only one batch has shown it.
    Failed,
  };

  Comparison worst_of(const std::vector<std::vector<AuditPass>>& sets, bool may_overflow);
  Case case_of(const Comparison& found, const AuditAttempt& attempt, std::uint64_t step) const;
  void note_errors(Case present, const Comparison& found, const AuditAttempt& attempt);
  AuditDecision judge_no_gradient(const AuditTeam& team);
  AuditDecision end(AuditDecision decision);
  AuditDecision pass(const Comparison& found, const AuditAttempt& attempt);
  AuditDecision fail(const Comparison& found, const AuditTeam& team);
  AuditDecision fail_parts(double error, const AuditTeam& team);
  AuditDecision refuse(const std::string& kind, const std::string& found, const std::string& advice,
                       protocol::AuditResult audit_result = protocol::AuditResult::Differs);
  std::string suspect_steps() const;

  const protocol::Enroll& script_;
  const core::LockstepStats& stats_;
  Choices user_;
  std::optional<Comparison> suspicion_;  // A difference of small parts in this audit.
  double harmless_error_ = 0;    // Error of small parts for which the real parts were close.
  double unrepeated_error_ = 0;  // Error that repeats of the same samples may still explain.
  double seen_error_ = 0;        // Largest error since the last result that nothing has explained.
  double uncontrolled_error_ = 0;  // Error whose controls have not arrived.
  bool has_seen_rounding_ = false;
  double largest_norm_ = 0;
  int failures_ = 0;  // Attempts of this audit that have failed.
  int retries_ = 0;   // Attempts of this audit that have shown nothing.
};

}  // namespace paceline::audit
