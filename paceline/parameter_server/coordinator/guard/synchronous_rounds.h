#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "paceline/sync/policy_base.h"

namespace paceline::parameter_server {

// Replaces an asynchronous policy in a running training, and applies no stale gradient.
//
// In a round, some workers compute at the same weights. Their pushes are one update. If a round
// cannot take all workers, they take turns, and each one gets the same time.
//
// It keeps the name and the traits of the replaced policy. So the workers get their samples as
// before, and a late worker still delays the others only for a while.
//
// Invariants: (1) no update is made while a worker computes; (2) a round has at most `width`
// pushes; (3) a worker waits only while another one computes.
class SynchronousRounds final : public sync::PolicyBase {
 public:
  SynchronousRounds(const sync::SyncPolicy& replaced, std::uint64_t width)
      : spec_(replaced.spec()), allows_takeovers_(replaced.allows_takeovers()), width_(width) {}

  std::string spec() const override { return spec_; }
  bool allows_takeovers() const override { return allows_takeovers_; }

 private:
  sync::Decision joined(WorkerId worker, Time now) override;
  sync::Decision pushed(const PushId& push, Time now) override;
  sync::Decision left(WorkerId worker, Time now) override;
  sync::Decision advance(std::string reason, Time now);

  std::string spec_;
  bool allows_takeovers_;
  std::uint64_t width_;
  std::map<WorkerId, Time> computing_;  // With the time of the release.
  std::set<WorkerId> waiting_;          // Workers without a push in this round.
  std::set<WorkerId> done_;             // Workers with one.
  std::vector<PushId> pushes_;
  std::map<WorkerId, Duration> busy_;  // Sum of the turns of each worker in the run.
};

}  // namespace paceline::parameter_server
