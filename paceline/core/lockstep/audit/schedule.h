#pragma once

#include <cstdint>
#include <optional>

#include "paceline/base/time.h"

namespace paceline::core::lockstep {

// Says when the next audit is due. Some faults are zero at the start, and some begin with a
// callback. So audits come 10 and 100 steps after the first shared one, and after the first
// evaluation. Later ones take at most 1 % of the time. A long gap before a known end gets one too.
class AuditSchedule {
 public:
  explicit AuditSchedule(std::uint64_t last_step) : last_step_(last_step) {}  // 0: unknown

  bool is_due(std::uint64_t step, Time now) const {
    if (!first_ || has_evaluated_) return has_evaluated_;
    if (last_step_ >= end_ + kLongGap && step + kStepsToConfirm >= last_step_) return true;
    for (const std::uint64_t milestone : {*first_ + 10, *first_ + 100}) {
      if (end_ <= milestone) return step >= milestone;
    }
    return now >= next_;
  }

  void note_evaluation() { has_evaluated_ = true; }
  // The run shares this step. Only the first call counts.
  void start_at(std::uint64_t step) { first_ = first_.value_or(step); }
  // An attempt begins.
  void begin(Time now) {
    began_ = began_.value_or(now);
    has_evaluated_ = false;
  }
  // The audit ends before this step.
  void end(std::uint64_t step, Time now) {
    end_ = step;
    next_ = now + kPauseOverAudit * (now - began_.value_or(now));
    began_.reset();
  }
  void interrupt() { began_.reset(); }

 private:
  static constexpr int kPauseOverAudit = 100;
  static constexpr std::uint64_t kLongGap = 50;  // steps
  static constexpr std::uint64_t kStepsToConfirm = 6;

  std::uint64_t last_step_;
  std::optional<std::uint64_t> first_;
  std::uint64_t end_ = 0;
  std::optional<Time> began_;
  Time next_{};
  bool has_evaluated_ = false;  // since the last attempt began
};

}  // namespace paceline::core::lockstep
