#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "paceline/core/machine.h"
#include "paceline/core/outbox.h"

namespace paceline::lockstep {

// Remembers which aggregators have failed. Each failure doubles the pause before the next try.
class Aggregators {
 public:
  explicit Aggregators(core::Outbox& out) : out_(out) {}

  void pause(NodeId aggregator, const std::string& why);
  // Returns the machines without the aggregators that pause or are on an absent machine.
  std::vector<core::Machine> usable(std::vector<core::Machine> machines) const;
  // Returns the time after which an exchange that should take `seconds` counts as stuck.
  Duration timeout(double seconds) const;

 private:
  struct Pause {
    Time until{};
    std::uint32_t doublings = 0;
  };

  core::Outbox& out_;
  std::map<NodeId, Pause> pauses_;
};

}  // namespace paceline::lockstep
