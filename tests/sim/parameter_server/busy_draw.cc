#include <array>
#include <chrono>

#include "tests/sim/draw.h"

// This file makes the updates of other drawn runs slow, so that pushes wait for the servers.
namespace paceline::sim {
namespace {

TestScenario draw_run_with_instant_updates(std::uint64_t seed, Rng& rng) {
  constexpr std::array kDraws{static_cast<TestScenario (*)(std::uint64_t)>(draw_scenario),
                              static_cast<TestScenario (*)(std::uint64_t)>(draw_hosts),
                              draw_stalls,
                              draw_tables,
                              draw_unstable,
                              draw_ahead};
  return kDraws.at(rng.below(kDraws.size()))(seed);
}

}  // namespace

TestScenario draw_busy(std::uint64_t seed) {
  constexpr std::array kPolicies{"asp", "ssp:2", "dssp:1-4", "dssp:3-15", "elastic_bsp:4"};
  constexpr Duration kMinUpdate = std::chrono::milliseconds(4);
  constexpr Duration kMaxUpdate = std::chrono::milliseconds(150);
  Rng rng = Rng(seed).stream("busy");
  TestScenario scenario = draw_run_with_instant_updates(seed, rng);
  const bool is_synchronous = scenario.policy.starts_with("bsp");
  if (is_synchronous && scenario.run.code.empty() && scenario.partition_sizes.empty() &&
      rng.chance(3, 4))
    scenario.policy = kPolicies.at(rng.below(kPolicies.size()));
  scenario.update_time = Duration{rng.between(kMinUpdate.count(), kMaxUpdate.count())};
  scenario.service_time = Duration{rng.between(0, scenario.update_time.count() / 4)};
  // Both limits assume instant updates.
  scenario.longest_step.reset();
  scenario.balance.reset();
  return scenario;
}

}  // namespace paceline::sim
