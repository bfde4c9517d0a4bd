#pragma once

#include <string>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// Asynchronous Parallel: each push is applied at once, and its worker goes on at once.
//
// Source: Dean et al., "Large Scale Distributed Deep Networks" (Downpour SGD), NIPS 2012.
//
// Invariant: (1) no worker ever waits. So nothing limits how far apart two workers are.
// Cost: O(log n) per event.
class ASP final : public PolicyBase {
 public:
  std::string spec() const override { return "asp"; }
  bool allows_lookahead(WorkerId /*worker*/) const override { return true; }
  bool allows_merging() const override { return true; }

 private:
  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId worker, Time now) override;
};

}  // namespace paceline::sync
