#pragma once

#include <optional>

#include "paceline/parameter_server/coordinator/push_queue.h"
#include "paceline/parameter_server/coordinator/samples/leases.h"
#include "paceline/parameter_server/coordinator/step_costs.h"
#include "paceline/parameter_server/coordinator/update_rule.h"

namespace paceline::parameter_server {

// Decides which workers compute ahead while their push is in flight, and how far (ADR 38).
class LookaheadChoice {
 public:
  static constexpr std::uint64_t kMaxPassesPerPush = 3;

  // All references outlive the choice.
  struct Parts {
    const CoordinatorOptions& options;
    const Roster& roster;
    const Strategy& strategy;
    const Assignment& assignment;
    const StepCosts& costs;
    const PushQueue& queue;
    const UpdateRule& rule;
    const core::RunStats& stats;
  };
  explicit LookaheadChoice(const Parts& parts);

  // The policy has just released the worker. Returns the number of passes that each of its pushes
  // will probably have, or 0 if it is to wait for each answer.
  std::uint64_t passes_per_push(WorkerId worker) const;
  // `next` is the first of the worker's samples.
  protocol::Lookahead terms(WorkerId worker, const Batch& next) const;

 private:
  Parts parts_;
  bool is_predictable_;
};

}  // namespace paceline::parameter_server
