#pragma once

#include "paceline/parameter_server/coordinator/push_tracker.h"

namespace paceline::parameter_server {

// Follows the norms of the applied gradients. It notices an explosion, and gives the limit for
// CoordinatorOptions::clip_spikes.
//
// A new coordinator begins without a history.
class GradientNorms {
 public:
  explicit GradientNorms(double clip_spikes) : clip_spikes_(clip_spikes) {}

  // Returns the largest norm that `clip_spikes` allows now. 0 means no limit.
  float limit() const { return static_cast<float>(clip_spikes_ * usual_); }
  // Takes an applied push. Returns true if the norms have exploded.
  bool take(const PendingPush& push);
  // Whether the last finite norm was far above the usual one. If no finite gradient follows,
  // training has diverged.
  bool has_grown() const { return last_ > 3 * usual_; }
  void forget_growth() { was_huge_ = false; }  // The run has undone the last updates.

 private:
  double clip_spikes_;
  double count_ = 0;
  double usual_ = 0;  // Moving average.
  double peak_ = 1;   // Largest norm of the first pushes. It follows a rise only slowly.
  double last_ = 0;
  bool was_huge_ = false;
};

}  // namespace paceline::parameter_server
