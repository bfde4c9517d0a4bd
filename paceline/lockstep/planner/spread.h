#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/lockstep/planner/planner_input.h"

// This file decides which aggregator owns how much of an exchange.
namespace paceline::core::lockstep {

struct Spread {
  protocol::Slicing slicing;
  std::vector<NodeId> owners;  // [slices]
  double seconds = 0;          // Duration of an exchange, estimated from the links.
};

// Returns the slices that keep the busiest link least busy. It returns null if the coordinator
// alone would be about as fast. Invariant: Layout::sliced() accepts the result.
std::optional<Spread> spread(const PlannerInput& input, std::span<const Candidate> workers,
                             Encoding encoding);

// Remembers which aggregators have failed. Each failure doubles the pause before the next try.
class Aggregators {
 public:
  explicit Aggregators(Outbox& out) : out_(out) {}

  void pause(NodeId aggregator, const std::string& why);
  // Returns the machines without the aggregators that pause or are on an absent machine.
  std::vector<Machine> usable(std::vector<Machine> machines) const;
  // Returns the time after which an exchange that should take `seconds` counts as stuck.
  Duration timeout(double seconds) const;

 private:
  struct Pause {
    Time until{};
    std::uint32_t doublings = 0;
  };

  Outbox& out_;
  std::map<NodeId, Pause> pauses_;
};

}  // namespace paceline::core::lockstep
