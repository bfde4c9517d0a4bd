#pragma once

#include <map>
#include <string>

#include "paceline/lockstep/coordinator/state/metrics.h"

namespace paceline::core::lockstep {

// A worker that joins late or is idle makes other iterations than the script alone. That matters
// only if the script's loop counts its iterations, and most loops do not. So such a worker makes
// the verdict `unchecked` until a later audit finds that it computes what the main worker computes.
// From then on the verdict is `similar`, and names the skipped steps.
//
// The main worker is the reference. If its own iterations differ, no audit can clear it, and the
// verdict stays `unchecked`.
class SkippedSteps {
 public:
  explicit SkippedSteps(Metrics& metrics);

  // Returns true if the finding describes the worker's iterations, and so concerns no other part.
  bool take(WorkerId worker, const protocol::Finding& finding);
  void note_agreement(WorkerId worker);  // An audit has compared it with the main worker.
  void note_changing_loss();             // An audit has seen the loss change with the iteration.
  bool needs_audit(WorkerId worker) const;

 private:
  struct Entry {
    std::string text;  // Such as "skipped steps 1 to 14".
    bool agrees = false;
  };

  void publish();

  Metrics& metrics_;
  bool has_older_doubt_;  // from a checkpoint, an earlier phase or a lost coordinator
  bool has_sign_of_count_ = false;
  bool has_changing_loss_ = false;
  bool divides_iterations_ = false;  // Each loop runs only its own micro-batches.
  std::map<WorkerId, Entry> entries_;
};

}  // namespace paceline::core::lockstep
