#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/options.h"

// The servers have moved on when an evaluation is done. So the evaluator returns the weights with
// their scores, and the file holds both. A new coordinator and the summary read the file, so they
// cannot disagree with it. The agents copy it to other hosts (cluster/checkpoint_copier.h).
namespace paceline::parameter_server {

// Has the model with the lowest test loss written, and says when the run should stop early.
//
// Invariants: (1) each written model has a lower loss than the one before, and that loss is finite;
// (2) at most one model waits for the disk, besides the one that is being written.
class BestModel {
 public:
  // `saved` gets the loss of the model on the disk.
  BestModel(const CoordinatorOptions& options, core::Outbox& out, const Roster& roster,
            core::SavedProgress& saved);

  // `weights` are the evaluated parameters. An evaluation without a loss does not count.
  void take(const core::EvaluationStats& evaluation, const Payload& weights);
  // Each coordinator counts from 0, so a resumed run trains on.
  bool is_out_of_patience() const;

  void written(const core::Saved& saved);
  // Writes the waiting model at once. Call it before Stop, because the driver completes all writes.
  void flush();

 private:
  const CoordinatorOptions& options_;
  core::Outbox& out_;
  const Roster& roster_;
  core::SavedProgress& saved_;
  std::optional<double> loss_;
  std::uint64_t evaluations_since_best_ = 0;
  std::optional<double> writing_;  // Loss of the model that is being written.
  std::optional<core::Checkpoint> waiting_;
};

}  // namespace paceline::parameter_server
