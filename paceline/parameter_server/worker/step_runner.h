#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "paceline/core/io.h"

namespace paceline::parameter_server {

// Walks one incarnation of a worker through its steps, and says what to compute next. Leases may be
// lost, repeated or late.
//
// Invariant: steps begin in order, and use the samples in order.
class StepRunner {
 public:
  explicit StepRunner(Incarnation incarnation) : incarnation_(incarnation) {}

  // False: the run has taken back the samples of begin_pass().
  bool take(const protocol::Lease& lease);
  // Begins next_step(). Null: its lease is missing. The caller adds the encoder and the parameters.
  std::optional<core::Compute> begin();
  // Returns Lease::coding of the step that began last.
  const std::optional<protocol::Coding>& coding() const { return last_.coding; }
  const std::optional<protocol::Lookahead>& lookahead() const {
    return last_.lookahead;
  }                                                    // The same.
  std::uint64_t batch() const { return last_.batch; }  // The same.

  // ---- next_step() may begin before its release (ahead/ahead_steps.h)
  bool can_begin_early() const;
  // Returns the next samples for that step. Their count is 0 if the worker has none.
  protocol::Range begin_pass();
  // Makes that step the one that began last. False: its lease is missing.
  bool release();

  enum class Cancelled : std::uint8_t { Nothing, NextStep, LastStep };
  Cancelled cancel(Step step);

  Step next_step() const { return next_step_; }
  bool has_next_lease() const { return leased_.contains(next_step_); }
  std::uint64_t last_count() const { return last_count_; }  // Samples of the step that began last.
  // The samples that a trainer may read ahead. The step of the result means nothing.
  protocol::Lease samples() const;

  // Forgets the steps that have not begun, because a new coordinator will lease them again. False:
  // no step is in flight.
  bool keep_begun();
  protocol::InFlight in_flight() const;

 private:
  Incarnation incarnation_;
  std::map<Step, protocol::Lease> leased_;  // Steps that have not begun. There are at most two.
  Step next_step_ = 0;
  std::uint64_t last_count_ = 0;
  protocol::Lease last_;
  bool is_in_flight_ = false;  // The run may still apply the step that began last.

  protocol::SampleStream stream_;             // Samples from the step that began last on.
  bool has_more_ = false;                     // Lease::more of the newest lease.
  std::uint64_t confirmed_ = 0;               // Index of the first sample of the newest lease.
  std::uint64_t used_ = 0;                    // Index of the first sample of the next step or pass.
  std::optional<std::uint64_t> begun_early_;  // Index of the first sample of begin_pass().
};

}  // namespace paceline::parameter_server
