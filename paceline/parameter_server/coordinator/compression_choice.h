#pragma once

#include <map>
#include <set>

#include "paceline/core/machines.h"
#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/link_trial.h"
#include "paceline/parameter_server/coordinator/options.h"
#include "paceline/parameter_server/push/codes.h"

namespace paceline::parameter_server {

// Chooses which workers quantize their pushes and pulls, and records the reason in the statistics.
// Each host measures its link when it joins, so the choice is ready for the first step. A
// LinkTrial corrects a measurement that was too low.
class CompressionChoice {
 public:
  // All references outlive the choice.
  CompressionChoice(const CoordinatorOptions& options, const core::Machines& machines,
                    core::RunStats& stats, bool is_asynchronous)
      : options_(options), machines_(machines), stats_(stats), is_asynchronous_(is_asynchronous) {}

  // Call it for each release. `is_epoch_end` says that the worker gets an epoch's last weights.
  // `code` is null in a run without a code.
  protocol::Quantization choose(Time now, const PushId& push, const GradientCode* code,
                                bool is_epoch_end);
  void exchanged(const PushId& push, double seconds);

 private:
  bool skips_local_links() const;
  CompressionSpec requested(bool has_exact_push);
  Compression for_link(Time now, const PushId& push);
  void note_fast_link(WorkerId worker);
  void note_slow_link(WorkerId worker, double seconds);
  double step_seconds(WorkerId worker);
  double transfers_per_step() const;

  const CoordinatorOptions& options_;
  const core::Machines& machines_;
  core::RunStats& stats_;
  bool is_asynchronous_;
  std::map<WorkerId, Duration> fastest_step_;
  std::map<WorkerId, LinkTrial> trials_;
  std::set<WorkerId> slow_links_;
};

}  // namespace paceline::parameter_server
