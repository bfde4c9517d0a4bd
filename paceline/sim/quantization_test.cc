#include "tests/sim/testing.h"

// The ViewChecker follows each of these runs, and a third of the random scenarios.
namespace paceline::sim::quantization_test {

using namespace testing;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

double traffic_share(const SimResult& result) {
  const core::ByteCounts& bytes = result.stats.bytes;
  return static_cast<double>(bytes.pushed + bytes.pulled) / static_cast<double>(bytes.plain);
}

// Two hosts train a model of 8 kB, with steps of 200 ms.
TestScenario two_hosts(const std::string& policy, std::uint64_t bytes_per_second) {
  TestScenario scenario = plain(policy);
  scenario.run.workers = 2;
  scenario.run.servers = 1;
  scenario.run.samples = 600;
  scenario.parameter_count = 2048;
  scenario.speeds = {{.step = milliseconds(200)}};
  scenario.hosts = {{}, {.link = LinkOptions{milliseconds(1), bytes_per_second}}};
  return scenario;
}

std::vector<std::string> slowdown_warnings(const TestScenario& scenario) {
  std::vector<std::string> lines = run(scenario, {.keep_log = true}).log;
  std::erase_if(lines, [](const std::string& line) {
    return line.find("slower than one machine") == std::string::npos;
  });
  return lines;
}

TEST(Quantization, OnlyAnAsynchronousPolicyOnASlowLinkChoosesIt) {
  TestScenario scenario = two_hosts("elastic_bsp:6", 50'000);
  const core::RunStats stats = run_well(scenario).stats;
  EXPECT_THAT(stats.bytes.compression_reason, HasSubstr("int4 on slow links"));
  EXPECT_EQ(stats.workers[0].pushed_bytes, stats.workers[0].steps * 8192);
  EXPECT_EQ(stats.workers[1].pushed_bytes, stats.workers[1].steps * 1088) << "from the first step";
  scenario.run.compression = Compression::Float32;
  EXPECT_EQ(traffic_share(run_well(scenario)), 1);
  EXPECT_EQ(traffic_share(run_well(two_hosts("elastic_bsp:6", 2'500'000))), 1);
  EXPECT_EQ(traffic_share(run_well(two_hosts("bsp", 50'000))), 1);
}

TEST(Quantization, AStragglerUnderACodeCatchesUpWithDifferences) {
  TestScenario scenario = plain("bsp");
  scenario.parameter_count = 1024;
  scenario.run.code = "frc:s=1";
  scenario.run.samples = 800;
  scenario.run.compression = Compression::Int4;
  scenario.links = {{}, {}, {}, LinkOptions{milliseconds(150)}};
  const core::RunStats stats = run_well(scenario).stats;
  EXPECT_LT(stats.bytes.pulled, stats.version * 4 * 4096 / 6);
  scenario.network.loss = scenario.network.duplication = scenario.network.reordering = {5, 100};
  run_well(scenario);
}

TEST(SlowdownWatch, WarnsOnceAndNamesTheCause) {
  EXPECT_THAT(slowdown_warnings(two_hosts("bsp", 30'000)), ElementsAre(HasSubstr("The network")));
  TestScenario scenario = two_hosts("bsp", 2'500'000);
  EXPECT_THAT(slowdown_warnings(scenario), IsEmpty());
  scenario.speeds.push_back({.step = milliseconds(800)});
  EXPECT_THAT(slowdown_warnings(scenario), ElementsAre(HasSubstr("waits for slower ones")));
}

}  // namespace paceline::sim::quantization_test
