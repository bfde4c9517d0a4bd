#include <array>
#include <chrono>

#include "tests/sim/draw.h"

// This file moves the hosts of other drawn runs far apart, so that their workers compute ahead.
namespace paceline::sim {
namespace {

TestScenario draw_run_on_hosts(std::uint64_t seed, Rng& rng) {
  const std::uint64_t kind = rng.below(8);
  if (kind < 3) return draw_hosts(seed);
  if (kind < 6) return draw_stalls(seed);
  return kind < 7 ? draw_reboots(seed) : draw_unstable(seed);
}

}  // namespace

TestScenario draw_ahead(std::uint64_t seed) {
  constexpr std::array kPolicies{"asp", "dssp:1-4", "dssp:3-15", "elastic_bsp:2", "elastic_bsp:15"};
  constexpr Duration kMaxLatency = std::chrono::milliseconds(120);
  Rng rng = Rng(seed).stream("ahead");
  TestScenario scenario = draw_run_on_hosts(seed, rng);
  while (scenario.hosts.size() < 2 || !scenario.run.code.empty() || !scenario.tables.empty() ||
         !scenario.partition_sizes.empty())
    scenario = draw_run_on_hosts(rng.next(), rng);
  scenario.policy = kPolicies.at(rng.below(kPolicies.size()));
  scenario.longest_step.reset();
  scenario.run.momentum_scale = optim::MomentumScale::Backdated;
  scenario.run.lr_scale = optim::LrScale::PerSample;
  for (HostSpec& host : scenario.hosts)
    host.link = LinkOptions{.latency = Duration{rng.between(0, kMaxLatency.count())}};
  return scenario;
}

}  // namespace paceline::sim
