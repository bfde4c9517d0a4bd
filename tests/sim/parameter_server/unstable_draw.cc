#include <iterator>

#include "tests/sim/draw.h"

// This file gives other drawn runs a learning rate that is stable only without stale gradients.
namespace paceline::sim {
namespace {

TestScenario draw_run_for_guard(std::uint64_t seed, Rng& rng) {
  constexpr const char* kScripts = R"({"script": {"reads_ahead": 3}, "may_fail": true})";
  const std::uint64_t kind = rng.below(8);
  if (kind < 2) return draw_sound_workers(seed);
  if (kind < 3) return draw_scenario(seed, kScripts).value();
  if (kind < 5) return draw_hosts(seed);
  if (kind < 6) return draw_stalls(seed);
  return draw_tables(seed);
}

}  // namespace

// The quadratic has the curvature 1, so synchronous steps are stable up to a learning rate of
// 2 (1 + momentum).
TestScenario draw_unstable(std::uint64_t seed) {
  constexpr const char* kPolicies[] = {"asp", "ssp:2", "dssp:1-4", "elastic_bsp:6"};
  Rng rng = Rng(seed).stream("unstable");
  TestScenario scenario = draw_run_for_guard(seed, rng);
  while (!scenario.run.code.empty() || !scenario.partition_sizes.empty() || scenario.bad_worker)
    scenario = draw_run_for_guard(rng.next(), rng);
  parameter_server::CoordinatorOptions& run = scenario.run;
  if (scenario.policy == "bsp") scenario.policy = kPolicies[rng.below(std::size(kPolicies))];
  scenario.longest_step.reset();  // A script's workers may take turns.
  run.has_staleness_guard = true;
  run.momentum_scale = optim::MomentumScale::Backdated;
  run.schedule = {};
  const bool has_momentum = scenario.tables.empty() && rng.chance(1, 2);
  run.lr_scale = has_momentum ? optim::LrScale::PerSample : optim::LrScale::PerUpdate;
  const optim::OptimizerConfig optimizer{.name = "sgd", .momentum = has_momentum ? 0.9 : 0};
  const double lr = (has_momentum ? 2 : 1.2) + 0.5 * rng.unit();
  if (scenario.script) {
    // A replaced script would never notice the end of the run.
    std::erase_if(scenario.faults, [](const Fault& one) { return one.kind == Fault::Kind::Twin; });
    scenario.script->optimizer = optimizer;
    scenario.script->lr = static_cast<float>(lr);
  } else {
    run.optimizer = optimizer;
    run.lr = lr;
  }
  return scenario;
}

}  // namespace paceline::sim
