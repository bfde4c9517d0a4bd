#pragma once

#include <string>

#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/push_tracker.h"

namespace paceline::parameter_server {

// Follows the norms of the applied gradients. At a high learning rate, stale gradients make SGD
// oscillate, and then the norms explode. Clipping prevents that. But it also takes the weight from
// rare samples, whose gradients are rightly large. So the servers clip only if the user asks, and a
// run that diverges recommends it.
//
// A new coordinator begins without a history.
class GradientNorms {
 public:
  // All references outlive the norms.
  GradientNorms(const CoordinatorOptions& options, const Roster& roster, const Strategy& strategy)
      : options_(options), roster_(roster), strategy_(strategy) {}

  // Returns the largest norm that CoordinatorOptions::clip_spikes allows now. 0 means no limit.
  float limit() const { return static_cast<float>(options_.clip_spikes * usual_); }
  // Takes an applied push. Returns true once, when the norms have exploded.
  bool take(const PendingPush& push);
  // Whether the last finite norm was far above the usual one. If no finite gradient follows,
  // training has diverged.
  bool has_grown() const { return last_ > 3 * usual_; }
  std::string remedy() const;  // What the user of a diverged run can do, as a sentence.

 private:
  const CoordinatorOptions& options_;
  const Roster& roster_;
  const Strategy& strategy_;
  double count_ = 0;
  double usual_ = 0;  // Moving average.
  double peak_ = 1;   // Largest norm of the first pushes. It follows a rise only slowly.
  double last_ = 0;
  bool was_huge_ = false;
  bool has_diverged_ = false;
};

}  // namespace paceline::parameter_server
