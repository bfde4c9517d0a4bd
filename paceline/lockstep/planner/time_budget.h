#pragma once

#include <cstdint>
#include <optional>

namespace paceline::core::lockstep {

// Why the time budget does not allow a plan. The user hears it as the reason for an idle worker.
// The more lasting reasons come last.
enum class Refusal : std::uint8_t {
  NoCredit,   // The plan would pay, but the run may end before it has. The credit must grow first.
  FewSteps,   // The remaining steps do not win back the plan's cost.
  WasSlower,  // Shared steps have missed most of their predicted gain.
  Upkeep,     // Audits and validations at the ends of epochs take the plan's gain.
};

// Gives this guarantee: a run takes at most 2%, two steps and one second longer than its main
// worker would take alone (ADR 27). A trial, an audit or a transfer is cheap by itself, but
// together they can cost more than a slow machine gains. So all of them draw on one account:
//
//   credit = allowance + time that the steps so far would take alone - elapsed time
//
// For example, a run of 100 steps of 0.5 s begins with a credit of about 2 s. A state transfer of
// 5 s does not fit. But if the new worker saves 0.25 s in each step, the run may borrow the rest.
//
// All times are in seconds. The class has no clock, and knows nothing about workers.
class TimeBudget {
 public:
  // A stretch of the run that has ended.
  struct Interval {
    double elapsed = 0;
    double alone = 0;  // Time that the main worker would have needed by itself.
    double steps = 0;
    std::optional<double> expected_gain = {};  // For each step. Null if it has tested no plan.
  };
  // What a plan would cost and gain, relative to the main worker alone.
  struct Request {
    double cost = 0;     // Paid once, before the plan gains anything.
    double reserve = 0;  // Paid at the plan's end, for the last audit or merge.
    double gain = 0;     // For each step. It may be negative.
    // Part of the gain that is lost again with each epoch, as an average for each step. For
    // example, an audit of 1 s before the end of each epoch of 25 steps is an upkeep of 0.04 s.
    double upkeep = 0;
    // Steps in which a plan that adds workers must earn back its cost and its reserve.
    std::optional<double> payback_steps = {};
  };

  // `steps_left` counts only steps that will surely come. The step is 0 until it is measured.
  void look_ahead(double step_alone, double steps_left);
  void waive(bool is_waived) { is_waived_ = is_waived; }  // The credit is then infinite.
  void record(const Interval& interval);
  // The planner has learned of a change, which explains why its plans have missed their gains.
  void trust_estimates() { shortfall_.seconds = shortfall_.largest = 0; }

  bool is_waived() const { return is_waived_; }
  double step_alone() const { return step_; }
  double credit() const;
  double grace() const;  // Returns the longest wait for a worker whose speed is unknown.
  std::optional<Refusal> refusal(const Request& request) const;  // Null if the plan may run.

 private:
  // The time by which recent steps have missed their expected gain.
  struct Shortfall {
    double seconds = 0;
    double steps = 0;
    double largest = 0;       // One bad interval may be an accident, so it does not count.
    bool has_gained = false;  // A plan has paid before, so a loss now comes from a change.
  };

  bool is_waived_ = false;
  double step_ = 0;
  double usual_step_ = 0;  // Follows `step_` down at once, and up only slowly.
  double steps_left_ = 0;
  double alone_ = 0;
  double balance_ = 0;
  Shortfall shortfall_;
};

}  // namespace paceline::core::lockstep
