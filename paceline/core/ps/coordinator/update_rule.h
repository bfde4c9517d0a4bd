#pragma once

#include <cstdint>
#include <span>

#include "paceline/core/ps/coordinator/assignment.h"

namespace paceline::core::ps {

// The learning rate that the schedule gives for the next update.
double scheduled_lr(const CoordinatorOptions& options, const Ledger& ledger);

// How far the pushes of one update move the model. If an update has m samples of a superstep that
// was planned to have M, it moves the model by m/M of a step.
//
// Invariant: no update moves the model further than a whole superstep would.
class UpdateRule {
 public:
  // What the run looks like just before the update.
  struct Situation {
    Version version = 0;
    std::uint64_t samples_applied = 0;
    double lr = 0;  // of the schedule
    // The servers apply the workers' own optimizers, whose momentum is not the run's to correct.
    bool has_workers_optimizers = false;
  };

  explicit UpdateRule(const CoordinatorOptions& options) : options_(options) {}
  void restore(const protocol::PolicyState& state, Version version);
  void save(protocol::PolicyState& state) const;

  protocol::Update make(std::span<const PendingPush> pushes, const Weights& weights,
                        const Situation& run);

 private:
  const CoordinatorOptions& options_;
  optim::MeanStaleness behind_;  // in supersteps
};

}  // namespace paceline::core::ps
