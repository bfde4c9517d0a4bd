#include <map>

#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/sources.h"
#include "tests/sim/testing.h"

namespace paceline::sim {
namespace tables_test {

TEST(Tables, KeepEveryInvariantOnEveryPath) {
  std::map<std::string, std::uint64_t> paths;
  for (const std::uint64_t seed :
       {1U, 2U, 3U, 4U, 5U, 6U, 7U, 8U, 9U, 10U, 258U, 261U, 1100U, 2708U, 3414U}) {
    const SimResult result = run(draw_tables(seed));
    EXPECT_EQ(result.failure, "") << "again: paceline-swarm --tables --verbose --seed " << seed;
    for (const auto& [path, count] : result.table_paths) paths[path] += count;
  }
  for (const char* const path : {"shards compared", "partial pulls", "log overflows",
                                 "missing bases", "queue overflows", "restores from a worker"}) {
    EXPECT_GT(paths[path], 0U) << path << ": choose seeds that take this path";
  }
}

// The checked runs always begin at version 0.
TEST(Tables, AResumedRunEndsWithTheSameBitsOnAnyNumberOfServers) {
  Quadratic dense(5);
  TableQuadratic model(dense, {{300, 2}, {7, 3}});
  for (const char* const optimizer : {"sgd", "adagrad", "sparse_adam"}) {
    Scenario scenario = testing::plain("bsp");
    scenario.parameter_count = model.parameter_count();
    scenario.run.optimizer.name = optimizer;
    scenario.run.checkpoints.every_samples = 60;
    std::vector<core::Checkpoint> checkpoints;
    const auto keep = [&](const core::Save& save) {
      if (save.when == core::Save::When::Running) checkpoints.push_back(save.checkpoint);
    };
    const SimResult whole = simulate(scenario, {.source = &model, .saved = keep});
    ASSERT_EQ(whole.exit_code, 0) << whole.why;
    ASSERT_GE(checkpoints.size(), 3U);
    for (const core::Checkpoint& checkpoint : checkpoints) {
      scenario.run.servers = 1 + scenario.run.servers % 3;
      scenario.run.history.resume = std::make_shared<const core::Checkpoint>(checkpoint);
      EXPECT_EQ(simulate(scenario, {.source = &model}).parameters, whole.parameters)
          << optimizer << " from version " << checkpoint.version;
    }
  }
}

}  // namespace tables_test
}  // namespace paceline::sim
