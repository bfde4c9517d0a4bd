#pragma once

#include <span>

#include "paceline/optim/momentum.h"
#include "paceline/parameter_server/coordinator/samples/assignment.h"

namespace paceline::parameter_server {

// A policy says which pushes make an update, but not how far the update moves the model. With n
// workers, ASP makes n updates where BSP makes one, and its gradients are stale. The same learning
// rate and momentum would then train very differently. So this rule scales the learning rate by the
// update's share of a step, and gives the servers the mean staleness so far. They correct the
// momentum of each parameter group with it (optim/momentum.h). The options lr_scale and
// momentum_scale switch these two corrections off.
class UpdateRule {
 public:
  static constexpr double kUndampedStaleness = 2.5;  // in steps

  UpdateRule(const CoordinatorOptions& options, const Roster& roster, const Ledger& ledger,
             core::RunStats& stats)
      : options_(options), roster_(roster), ledger_(ledger), stats_(stats) {}

  // Call it before the ledger settles the pushes, because the schedule reads the ledger.
  // `max_norm` is the run's own limit for the gradient, beside that of a script. 0 means none.
  protocol::Update make(std::span<const PendingPush> pushes, const Weights& weights,
                        float max_norm = 0);

  double mean_staleness() const { return behind_.value(); }  // in steps
  // Returns the factor on the learning rate. It is 1 unless workers compute ahead under Adam.
  double damping() const;
  void resume(double mean_staleness, Version version) { behind_ = {mean_staleness, version}; }

 private:
  double cooldown(double step_size) const;

  const CoordinatorOptions& options_;
  const Roster& roster_;
  const Ledger& ledger_;
  core::RunStats& stats_;
  optim::MeanStaleness behind_;
  bool has_early_steps_ = false;  // Some step has begun before its release.
};

}  // namespace paceline::parameter_server
