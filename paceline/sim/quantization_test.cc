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

// Returns the part of the second host's pushes that were not quantized.
double float32_share(const core::RunStats& stats) {
  constexpr double kQuantizedBytes = 3140;  // The model is one vector, so each weight has a scale.
  const core::WorkerStats& worker = stats.workers[1];
  const double mean = static_cast<double>(worker.pushed_bytes) / static_cast<double>(worker.steps);
  return (mean - kQuantizedBytes) / (8192 - kQuantizedBytes);
}

std::vector<std::string> slowdown_warnings(const TestScenario& scenario,
                                           const char* words = "slower than one machine") {
  std::vector<std::string> lines = run(scenario, {.keep_log = true}).log;
  std::erase_if(lines,
                [&](const std::string& line) { return line.find(words) == std::string::npos; });
  return lines;
}

TEST(Quantization, OnlyAnAsynchronousPolicyOnASlowLinkChoosesIt) {
  TestScenario scenario = two_hosts("elastic_bsp:6", 50'000);
  const core::RunStats stats = run_well(scenario).stats;
  EXPECT_THAT(stats.bytes.compression_reason, HasSubstr("int4 on slow links"));
  EXPECT_EQ(stats.workers[0].pushed_bytes, stats.workers[0].steps * 8192);
  EXPECT_EQ(float32_share(stats), 0) << "from the first step";
  scenario.run.compression = Compression::Float32;
  EXPECT_EQ(traffic_share(run_well(scenario)), 1);
  EXPECT_EQ(traffic_share(run_well(two_hosts("elastic_bsp:6", 2'500'000))), 1);
  EXPECT_EQ(traffic_share(run_well(two_hosts("bsp", 50'000))), 1);
}

// The host measures 200 kB/s when it joins. Then its link is 100 times as fast for a while.
TEST(Quantization, ItLastsOnlyWhileTheLinkIsSlow) {
  const auto fast_until = [](Time until) {
    TestScenario scenario = two_hosts("elastic_bsp:6", 200'000);
    scenario.run.samples = 1000 * scenario.run.batch_size;
    scenario.hosts[1].link = LinkOptions{.latency = milliseconds(1),
                                         .bytes_per_second = 200'000,
                                         .slow = {.factor = 0.01, .until = until}};
    return run_well(scenario).stats;
  };
  const core::RunStats fast = fast_until(Time::max());
  EXPECT_EQ(fast.bytes.compression, Compression::Float32);
  EXPECT_GT(float32_share(fast), 0.85);

  const core::RunStats slow_again = fast_until(seconds(50));
  EXPECT_EQ(slow_again.bytes.compression, Compression::Int4);
  EXPECT_NEAR(float32_share(slow_again), 0.45, 0.15);

  EXPECT_LT(float32_share(fast_until({})), 0.03) << "trials on a slow link are rare";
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

TestScenario with_matrix(const std::string& policy, Compression type) {
  TestScenario scenario = plain(policy);
  scenario.tensors = {{96, 64}, {6, 1}};
  scenario.parameter_count = 96 * 64 + 6;
  scenario.run.compression = type;
  scenario.run.compression_rank = 2;
  return scenario;
}

TEST(Quantization, ACodedResultDoesNotDependOnWhoWasFrozen) {
  for (const Compression type : {Compression::Int4, Compression::LowRank}) {
    TestScenario scenario = with_matrix("bsp", type);
    scenario.run.code = "frc:s=1";
    const SimResult calm = run_well(scenario);
    EXPECT_LT(calm.stats.bytes.pushed, 15 * 4 * 4 * scenario.parameter_count / 6);
    for (const std::uint32_t frozen : {0U, 2U}) {
      scenario.faults = {{.kind = Fault::Kind::Pause,
                          .node = worker_node({frozen}),
                          .step = 2 + frozen,
                          .length = milliseconds(900)}};
      const SimResult result = run_well(scenario);
      EXPECT_LT(steps_of(result, frozen), steps_of(calm, frozen));
      EXPECT_EQ(result.parameters, calm.parameters);
    }
  }
}

TEST(Quantization, PushesAreCompressedUnlessTheCodeCannotDecodeThem) {
  const auto compresses_pushes = [](const std::string& policy, const std::string& code) {
    TestScenario scenario = with_matrix(policy, Compression::LowRank);
    scenario.run.code = code;
    scenario.run.samples = 64;
    const core::RunStats stats = run_well(scenario).stats;
    const core::WorkerStats& worker = stats.workers[1];
    const bool is_small = worker.pushed_bytes < worker.steps * 4 * scenario.parameter_count / 10;
    EXPECT_THAT(stats.bytes.compression_reason,
                HasSubstr(is_small ? "pushes and pulls use lowrank:2" : "Pushes stay exact"));
    return is_small;
  };
  for (const char* policy : {"bsp", "backup:1", "asp"})
    EXPECT_TRUE(compresses_pushes(policy, "")) << policy;
  for (const char* code : {"frc:s=0", "uncoded", "grouped:s=2"})
    EXPECT_TRUE(compresses_pushes("bsp", code)) << code;
  for (const char* code : {"crc:s=1", "grouped:s=0,d=2", "lowrank(frc:s=1)"})
    EXPECT_FALSE(compresses_pushes("bsp", code)) << code;
}

TEST(SlowdownWatch, WarnsOnceAndNamesTheCause) {
  EXPECT_THAT(slowdown_warnings(two_hosts("bsp", 30'000)), ElementsAre(HasSubstr("The network")));
  TestScenario scenario = two_hosts("bsp", 2'500'000);
  EXPECT_THAT(slowdown_warnings(scenario), IsEmpty());
  scenario.speeds.push_back({.step = milliseconds(800)});
  EXPECT_THAT(slowdown_warnings(scenario), ElementsAre(HasSubstr("waits for slower ones")));
}

TEST(SlowdownWatch, RecommendsTheCodecForANarrowLinkButNotForALongOne) {
  const auto advice = [](const TestScenario& scenario) {
    return slowdown_warnings(scenario, "--compression lowrank:4");
  };
  TestScenario scenario = two_hosts("asp", 30'000);
  EXPECT_THAT(advice(scenario), ElementsAre(HasSubstr("limits this run, with 2.0 ms round trip")));
  scenario.hosts[1].link = LinkOptions{milliseconds(100), 2'500'000};
  EXPECT_THAT(advice(scenario), IsEmpty());
  scenario = two_hosts("asp", 30'000);
  scenario.run.compression = Compression::LowRank;
  EXPECT_THAT(advice(scenario), IsEmpty());
}

}  // namespace paceline::sim::quantization_test
