#pragma once

#include <optional>
#include <string>

#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/step_costs.h"

namespace paceline::parameter_server {

// Each part of a batch has a fixed cost in its pass and in its exchange. Under an asynchronous
// policy, whole batches avoid most of that cost, but their gradients are staler. So the run only
// recommends them, once, if they would save clearly more time than they may cost learning.
class SplitAdvice {
 public:
  // All references outlive the object.
  SplitAdvice(const Roster& roster, const Strategy& strategy, const StepCosts& costs,
              const core::RunStats& stats)
      : roster_(roster), strategy_(strategy), costs_(costs), stats_(stats) {}

  std::optional<std::string> tick();

 private:
  double gain_of_whole_batches() const;

  const Roster& roster_;
  const Strategy& strategy_;
  const StepCosts& costs_;
  const core::RunStats& stats_;
  bool has_advised_ = false;
};

}  // namespace paceline::parameter_server
