#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// SSP bounds the staleness by making fast workers wait. Ringmaster ASGD discards the work of slow
// workers instead. It works like ASP, but drops a gradient that is `threshold` or more updates old.
//
// Source: Maranjyan, Tyurin, Richtárik, "Ringmaster ASGD: The First Asynchronous SGD with Optimal
// Time Complexity", ICML 2025. This is the variant that does not stop a running computation.
// Deviation: the paper derives the threshold from the gradients' variance, which a run does not
// know. Our default grows with the workers, because n equal workers have a staleness of n - 1.
//
// Invariants:
//   (1) no worker ever waits;
//   (2) a push is applied if and only if its staleness is below the threshold.
// Cost: O(log n) per event.
class Ringmaster final : public PolicyBase {
 public:
  // Default threshold, in updates for each worker that has ever joined.
  static constexpr std::uint64_t kThresholdPerWorker = 4;

  Ringmaster() = default;
  // Requires threshold >= 1.
  explicit Ringmaster(std::uint64_t threshold) : threshold_(threshold) {}
  std::string spec() const override;
  bool drops_late_pushes() const override { return true; }

 private:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) override;

  std::optional<std::uint64_t> threshold_;
  std::uint64_t version_ = 0;
  std::map<WorkerId, std::uint64_t> pulled_;  // Version at each worker's last release.
};

}  // namespace paceline::sync
