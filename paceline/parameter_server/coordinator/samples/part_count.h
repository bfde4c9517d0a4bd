#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>

#include "paceline/core/batch_split.h"
#include "paceline/core/run_stats.h"

// Under an asynchronous policy, n workers divide a batch into n parts. They then learn as much from
// it as one machine does. With one part fewer, the gradients are staler. That costs two workers a
// fifth of the learning, and more workers less. But each part has a fixed cost in its pass and in
// its exchange. So the run takes one part fewer if that saves more time than it costs learning
// (docs/explanation/learning.md).
namespace paceline::parameter_server {

// Chooses the number of parts of each batch of a script.
//
// The fixed cost of a pass shows only in parts of two sizes. So a few batches are *probes*, which
// have another number of parts.
class PartCount {
 public:
  // Call it once for each batch of the run. `workers` are the costs of those that train now.
  std::uint64_t next(const core::BatchSplit& split, std::span<const core::StepCost> workers);
  void leased(WorkerId worker);  // The worker has got a part.

 private:
  bool is_probe() const;

  std::uint64_t batches_ = 0;
  std::map<WorkerId, std::uint64_t> parts_;  // Parts that each worker has got.
  std::uint64_t max_parts_ = 0;
  std::optional<bool> has_part_for_each_;  // Null until the fixed cost of some worker is known.
};

}  // namespace paceline::parameter_server
