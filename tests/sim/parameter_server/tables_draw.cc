#include <algorithm>

#include "tests/sim/draw.h"

// This file gives the models of other drawn runs some tables.
namespace paceline::sim {
namespace {

TestScenario draw_run_for_tables(std::uint64_t seed, Rng& rng) {
  constexpr const char* kScripts = R"({"script": {"reads_ahead": 3}, "may_fail": true})";
  const std::uint64_t kind = rng.below(16);
  if (kind < 6) return draw_scenario(seed);
  if (kind < 7) return draw_scenario(seed, kScripts).value();
  if (kind < 11) return draw_hosts(seed);
  if (kind < 12) return draw_reboots(seed);
  if (kind < 13) return draw_stalls(seed);
  TestScenario scenario = draw_partitioned(seed);
  scenario.balance.reset();  // A simulated gradient takes equally long for any group's samples.
  return scenario;
}

// Only the repetition codes of partitioned data take tables, and so does bsp on such data.
void fit_code(TestScenario& scenario, Rng& rng) {
  std::string& code = scenario.run.code;
  if (code.starts_with("lowrank(")) code = code.substr(8, code.find(')') - 8);
  if (scenario.partition_sizes.empty() || (code == "frc:s=0" && rng.chance(1, 2))) code.clear();
}

// A step touches most rows of a short table, so the servers' logs overflow.
void draw_shapes(TestScenario& scenario, Rng& rng) {
  constexpr std::uint64_t kMaxColumns = 4;
  constexpr std::uint64_t kMaxServers = 4;
  if (rng.chance(1, 4)) {
    scenario.tensors.clear();
    scenario.parameter_count = 0;
  }
  const std::uint64_t max_rows = rng.chance(1, 3) ? 12 : rng.chance(1, 2) ? 80 : 400;
  for (std::uint64_t n = 1 + rng.below(3);
       scenario.tables.size() < n || scenario.parameter_count < kMaxServers * kMaxColumns;) {
    scenario.tables.push_back({1 + rng.below(max_rows), 1 + rng.below(kMaxColumns)});
    scenario.parameter_count += scenario.tables.back().size();
  }
}

}  // namespace

TestScenario draw_tables(std::uint64_t seed) {
  constexpr const char* kOptimizers[] = {"sgd", "adagrad", "sparse_adam"};
  Rng rng = Rng(seed).stream("tables");
  TestScenario scenario = draw_run_for_tables(seed, rng);
  fit_code(scenario, rng);
  draw_shapes(scenario, rng);
  optim::OptimizerConfig& optimizer =
      scenario.script ? scenario.script->optimizer : scenario.run.optimizer;
  optimizer = {.name = kOptimizers[rng.below(std::size(kOptimizers))]};
  if (optimizer.name == "adagrad" && rng.chance(1, 2)) optimizer.lr_decay = 0.01;
  if (!scenario.hosts.empty() && rng.chance(1, 4)) scenario.max_norm = 1;
  return scenario;
}

}  // namespace paceline::sim
