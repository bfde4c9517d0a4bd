#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "tests/sim/lockstep/setup.h"

// This file checks the planner's guarantee (ADR 27) on fleets of heterogeneous hosts.
namespace paceline::sim::lockstep {

// Draws 2 to 8 hosts with steady speeds down to 1/30, and a script of 10 to 1,000 steps with
// default settings. With an even seed the main worker is the fastest. There are no faults.
Setup draw_fleet(std::uint64_t seed);

// Draws such a fleet with a long script. Most scripts have short epochs, and half of them
// accumulate 3 to 8 single samples. The first pass takes up to 20 steps longer, and some hosts are
// up to ten times slower during the first steps. Half of the models have 124 million weights.
Setup draw_long_fleet(std::uint64_t seed);

// Runs a long fleet. The outcome fails unless its second half has 0.9 of the speed of the best
// fixed plan. Short runs with fixed plans find that speed, without the planner's estimates.
Outcome check_long_fleet(const Setup& fleet, const SimOptions& options = {});

// Compares runs with times that it computes from their setups, without the run's own estimates.
class FleetCheck {
 public:
  // Runs a fleet. The outcome fails if it takes 3% longer than its main worker alone. A run of
  // fewer than 500 steps or 100 s may lose as much time as a run of that length.
  Outcome run(const Setup& fleet, const SimOptions& options = {});

  // A run that always trained alone would keep that guarantee. So 30% of the fleets must have 100
  // steps and a fixed plan that is 1.3 times as fast as their fastest host. There,
  // synchronous steps must reach a median of 0.9 of that plan's speed.
  bool has_gained() const;
  std::string summary() const;

 private:
  double median() const;

  std::uint64_t fleets_ = 0;
  std::vector<double> efficiencies_;
};

}  // namespace paceline::sim::lockstep
