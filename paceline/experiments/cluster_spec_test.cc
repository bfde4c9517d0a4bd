#include "paceline/experiments/cluster_spec.h"

#include <filesystem>
#include <fstream>
#include <iterator>
#include <sstream>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/experiments/compare.h"
#include "paceline/parameter_server/decision_json.h"
#include "tests/fixtures/parameter_server/decision_line.h"
#include "tests/sim/scenario.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size);

namespace paceline::experiments {
namespace cluster_spec_test {

using std::chrono::milliseconds;
using std::chrono::seconds;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

ClusterSpec parsed(std::string_view json) {
  auto cluster = parse_cluster(json, "c.json");
  EXPECT_TRUE(cluster.has_value()) << to_string(cluster.error());
  return cluster ? std::move(*cluster) : ClusterSpec{};
}

sim::Distribution step_of(const std::string& step) {
  return parsed(cat(R"({"workers": [{"step": )", step, "}]}")).workers.at(0).speed.step;
}

// ---- cluster files ----

TEST(ClusterFile, TheExampleOfTheInterface) {
  const ClusterSpec cluster = parsed(R"({"name": "uneven4", "servers": 2,
 "workers": [{"step": 1.0, "jitter": 0.05}, {"step": {"distribution": "lognormal", "mean": 1.1, "sigma": 0.3},
              "count": 3, "slow": {"factor": 4, "from": 100, "until": 200}}],
 "network": {"latency": 0.0, "bandwidth": null}})");
  EXPECT_EQ(cluster.name, "uneven4");
  EXPECT_EQ(cluster.servers, 2U);
  ASSERT_EQ(cluster.workers.size(), 4U);
  EXPECT_EQ(cluster.workers[0].speed, (sim::Speed{.step = seconds(1), .jitter = 0.05}));
  const sim::Speed slow{.step = sim::Lognormal{.mean = milliseconds(1100), .sigma = 0.3},
                        .slow = {{.factor = 4, .from = seconds(100), .until = seconds(200)}}};
  EXPECT_EQ(cluster.workers[1].speed, slow);
  EXPECT_EQ(cluster.workers[3].speed, slow);
  EXPECT_EQ(cluster.network.latency, Duration{});
  EXPECT_EQ(cluster.network.bytes_per_second, 0U);
  EXPECT_EQ(cluster.workers[0].link.has_value(), false);
}

TEST(ClusterFile, SlownessAsItComes) {
  const ClusterSpec cluster = parsed(R"({"workers": [{"step": 1, "count": 2,
      "drift": {"sigma": 0.2, "over": 600}, "preempted": {"every": 1000, "lasts": 100, "dies": 1, "group": "zone"},
      "together": {"group": "rack 1", "factor": 3, "every": 600, "lasts": 60}}]})");
  const sim::Speed speed{
      .step = seconds(1),
      .drift = {.sigma = 0.2, .over = seconds(600)},
      .together = {{.group = "rack 1", .factor = 3, .every = seconds(600), .lasts = seconds(60)}}};
  EXPECT_EQ(cluster.workers[1].speed, speed);
  sim::Scenario one;
  sim::Scenario other;
  other.seed = one.seed + 1;
  put(cluster, one);
  put(cluster, other);
  EXPECT_NE(one.departures[0].at, other.departures[0].at);
  EXPECT_TRUE(one.departures[0].dies);
  ASSERT_EQ(one.departures.size() % 2, 0U);
  EXPECT_EQ(one.departures[0].at, one.departures[one.departures.size() / 2].at)
      << "they go together";
  double away = 0;
  for (const sim::Departure& departure : one.departures)
    away += to_seconds(departure.restart_after.value());
  EXPECT_NEAR(away / static_cast<double>(one.departures.size()), 100, 10);
}

// A model of 4 MB at 1 MB/s. Two workers elsewhere push through the first one's link: 8 s in, and
// 8 s out. The first worker needs no link. Beside it, each of two servers has a link for its half.
TEST(ClusterFile, ServersMayShareTheFirstWorkersLink) {
  const auto seconds_of = [](const char* where) {
    const ClusterSpec cluster =
        parsed(cat(R"({"server_host": ")", where, R"(", "parameters": 1000000,
        "network": {"bandwidth": 1e6, "uneven": 0}, "workers": [{"step": 1, "count": 3}]})"));
    const Experiment experiment{.cluster = cluster, .candidates = {{.policy = "bsp"}}, .steps = 20};
    const Machine machine{.run_all =
                              [](std::size_t count, const auto& work) {
                                for (std::size_t i = 0; i < count; ++i) work(i);
                              },
                          .processor_seconds = [] { return 0.0; }};
    return 3 / compare(experiment, machine)->policies[0].outcomes[0].batches_per_second;
  };
  EXPECT_NEAR(seconds_of("first"), 1 + 8 + 8, 0.5);
  EXPECT_NEAR(seconds_of("own"), 1 + 6 + 6, 0.5);
}

TEST(ClusterFile, WhatIsNotSaidIsFree) {
  const ClusterSpec cluster = parsed(R"({"workers": [{"step": 2}]})");
  EXPECT_EQ(cluster.name, "c");
  EXPECT_EQ(cluster.servers, 2U);
  EXPECT_EQ(cluster.service_time, 0);
  EXPECT_EQ(cluster.parameters, 1'000'000U);
  EXPECT_EQ(cluster.network.latency, Duration{});
  EXPECT_EQ(cluster.workers.at(0).speed, sim::Speed{.step = seconds(2)});
}

TEST(ClusterFile, EveryDistribution) {
  EXPECT_EQ(step_of("0.5"), sim::Constant{milliseconds(500)});
  EXPECT_EQ(step_of(R"({"distribution": "constant", "value": 3})"), sim::Constant{seconds(3)});
  EXPECT_EQ(step_of(R"({"distribution": "uniform", "low": 1, "high": 2})"),
            (sim::Uniform{.low = seconds(1), .high = seconds(2)}));
  EXPECT_EQ(step_of(R"({"distribution": "normal", "mean": 1, "sigma": 0.1})"),
            (sim::Normal{.mean = seconds(1), .sigma = milliseconds(100)}));
  EXPECT_EQ(step_of(R"({"distribution": "exponential", "mean": 1, "min": 0.25})"),
            (sim::Exponential{.mean = seconds(1), .min = milliseconds(250)}));
  EXPECT_EQ(step_of(R"({"distribution": "pareto", "scale": 1, "alpha": 2.5})"),
            (sim::Pareto{.scale = seconds(1), .alpha = 2.5}));
  EXPECT_EQ(step_of(R"({"distribution": "trace", "steps": [1, 0.5, 2]})"),
            sim::trace_of({seconds(1), milliseconds(500), seconds(2)}));
}

TEST(ClusterFile, EverythingAWorkerCanHave) {
  const ClusterSpec cluster = parsed(R"({"service_time": 0.001, "parameters": 61706, "doc": "All.",
    "network": {"latency": 0.001, "bandwidth": 1e9},
    "workers": [
      {"step": 1, "straggler": {"probability": 0.01, "factor": 5, "steps": 10},
       "stalls": {"every": 3, "length": 2},
       "slow": [{"factor": 2, "until": 10}, {"factor": 0.5, "from": 30}],
       "network": {"latency": 0.04},
       "presence": [{"leaves": 50}, {"joins": 60, "dies": 70}, {"joins": 80}]},
      {"step": 1, "joins": 20, "leaves": 40, "network": {"bandwidth": null}}]})");
  EXPECT_EQ(cluster.doc, "All.");
  EXPECT_EQ(cluster.service_time, 0.001);
  EXPECT_EQ(cluster.parameters, 61706U);
  const WorkerSpec& first = cluster.workers.at(0);
  EXPECT_EQ(first.speed.straggler, (sim::Straggler{.probability = 0.01, .factor = 5, .steps = 10}));
  EXPECT_EQ(first.speed.stalls, (sim::Stalls{.every = seconds(3), .length = seconds(2)}));
  EXPECT_THAT(first.speed.slow,
              ElementsAre(sim::SlowPhase{.factor = 2, .until = seconds(10)},
                          sim::SlowPhase{
                              .factor = 0.5, .from = seconds(30), .until = seconds(100'000'000)}));
  EXPECT_EQ(first.link->latency, milliseconds(40));
  EXPECT_EQ(first.link->bytes_per_second, 1'000'000'000U);
  ASSERT_EQ(first.presence.size(), 3U);
  EXPECT_EQ(first.presence[0].leaves, 50);
  EXPECT_FALSE(first.presence[0].dies);
  EXPECT_EQ(first.presence[1].joins, 60);
  EXPECT_EQ(first.presence[1].leaves, 70);
  EXPECT_TRUE(first.presence[1].dies);
  EXPECT_EQ(first.presence[2].leaves, std::nullopt);
  const WorkerSpec& second = cluster.workers.at(1);
  EXPECT_EQ(second.presence.at(0).joins, 20);
  EXPECT_EQ(second.presence.at(0).leaves, 40);
  EXPECT_EQ(second.link->latency, milliseconds(1));
  EXPECT_EQ(second.link->bytes_per_second, 0U);
}

struct Bad {
  const char* json;
  std::size_t line;
  const char* what;
};

TEST(ClusterFile, WhatIsWrongIsNamedWithLineAndField) {
  const Bad all[] = {
      {"{\"workers\": [\n{\"step\": 1},\n{\"step\": -1}]}", 3, "workers[1].step is -1"},
      {"{\"workers\": [\n{\"step\": 1e9\n}]}", 2, "workers[0].step is 1"},
      {"{\"workers\": [\n{\"step\":\nNaN}]}", 3, "invalid JSON"},
      {"{\"workers\": [{}, {\n\"step\": 1e999}]}", 2, "invalid JSON"},
      {"{\"workers\": [{\"step\": 1}],\n\"worker\": 3}", 2, "worker is unknown"},
      {"{\"workers\": [\n{\"step\": \"1\"}]}", 2, "workers[0].step must be a number"},
      {"{\"workers\": [\n{\"jitter\": 0.1}]}", 2, "workers[0].step is missing"},
      {"\n{\"workers\": []}", 2, "workers is missing"},
      {"{\n\"workers\": [4]}", 2, "workers holds no object"},
      {"{\"workers\": [{\"step\": 1,\n\"count\": 1.5}]}", 2, "workers[0].count is 1.5"},
      {"{\"workers\": [{\"step\": 1}, {\"step\": 1,\n\"count\": 1000000}]}", 2,
       "workers[1].count makes more workers than there may be"},
      {"{\"workers\": [{\"step\": 1}],\n\"network\": {\"bandwidth\": 0}}", 2,
       "network.bandwidth is 0"},
      {"{\"workers\": [{\"step\": 1}],\n\"name\": 7}", 2, "name must be a string"},
      {"{\"workers\": [{\"step\": 1,\n\"drift\": [{}, {}]}]}", 2,
       "workers[0].drift must be an object"},
      {R"({"workers": [{"step": 1, "together": {"factor": 2, "every": 5, "lasts": 1}},
                       {"step": 1, "together": {"factor": 3, "every": 6, "lasts": 1}}]})",
       2, "workers[1].together.every differs within a group"},
      {"", 1, "invalid JSON"},
      {"[]", 1, "invalid cluster file"},
      {"{\"workers\": [{\"step\": {\n\"distribution\": \"gauss\"}}]}", 2,
       "workers[0].step.distribution is 'gauss'"},
      {"{\"workers\": [{\"step\": {\"distribution\": \"uniform\", \"low\": 2,\n\"high\": 1}}]}", 2,
       "workers[0].step.high is below low"},
      {"{\"workers\": [{\"step\": {\"distribution\": \"trace\",\n\"steps\": []}}]}", 2,
       "workers[0].step.steps must be a list"},
      {"{\"workers\":\n[{\"step\": 1, \"joins\": 600}]}", 1, "workers has nobody before 600 s"},
      {"{\"workers\": [{\"step\": 1, \"slow\": [{\"factor\": 2},\n{\"factor\": 0}]}]}", 2,
       "workers[0].slow[1].factor is 0"},
      {"{\"workers\": [{\"step\": 1, \"leaves\": 5,\n\"dies\": 6}]}", 2,
       "workers[0].dies and leaves are both there"},
      {"{\"workers\": [{\"step\": 1, \"presence\": [{\"leaves\": 7},\n{\"joins\": 6}]}]}", 2,
       "workers[0].presence[1].joins is not above the end"},
      {"{\"workers\": [{\"step\": 1, \"joins\": 1,\n\"presence\": [{}]}]}", 1,
       "workers[0].joins is unknown"},
  };
  for (const Bad& bad : all) {
    const auto cluster = parse_cluster(bad.json, "c.json");
    ASSERT_FALSE(cluster.has_value()) << bad.json;
    EXPECT_EQ(cluster.error().code, Code::InvalidArgument);
    EXPECT_EQ(cluster.error().where, cat("c.json:", bad.line)) << bad.json;
    EXPECT_THAT(cluster.error().what, HasSubstr(bad.what));
    EXPECT_NE(cluster.error().fix, "");
  }
}

TEST(ClusterFile, AnUnknownFieldIsToldItsNeighbour) {
  const auto cluster = parse_cluster(R"({"workers": [{"step": 1, "jiter": 0.1}]})", "c.json");
  EXPECT_EQ(cluster.error().fix, "did you mean jitter?");
}

// ---- runs ----

Experiment experiment_of(ClusterSpec cluster, const char* policy) {
  return {.cluster = std::move(cluster), .candidates = {{.policy = policy}}, .steps = 40};
}

Machine machine() {
  return {.run_all =
              [](std::size_t count, const auto& work) {
                for (std::size_t i = 0; i < count; ++i) work(i);
              },
          .processor_seconds = [] { return 0.0; }};
}

Outcome outcome_of(const Experiment& experiment) {
  const auto comparison = compare(experiment, machine());
  EXPECT_TRUE(comparison.has_value()) << to_string(comparison.error());
  return comparison ? comparison->policies[0].outcomes[0] : Outcome{};
}

TEST(Run, WhatWasRecordedReplays) {
  for (const char* policy : {"bsp", "asp", "ssp:3", "elastic_bsp:15"}) {
    std::stringstream decisions;
    Experiment recorded = experiment_of(parsed(R"({"workers": [{"step": 1, "jitter": 0.3},
      {"step": {"distribution": "lognormal", "mean": 1.5, "sigma": 0.5}}, {"step": 2}]})"),
                                        policy);
    recorded.decisions = [&](std::size_t, std::string_view line) { decisions << line << '\n'; };
    const Outcome first = outcome_of(recorded);
    const auto cluster = cluster_of_run(decisions, "runs/r7/decisions.jsonl");
    ASSERT_TRUE(cluster.has_value()) << to_string(cluster.error());
    EXPECT_EQ(cluster->name, "r7");
    const Outcome again = outcome_of(experiment_of(*cluster, policy));
    EXPECT_EQ(again.decisions_sha256, first.decisions_sha256) << policy;
  }
}

TEST(Run, ComingAndGoingIsPartOfIt) {
  std::stringstream decisions;
  Experiment recorded = experiment_of(parsed(R"({"workers": [{"step": 1},
      {"step": 2, "presence": [{"dies": 10.5}, {"joins": 20}]}, {"step": 1, "joins": 5.25}]})"),
                                      "asp");
  recorded.decisions = [&](std::size_t, std::string_view line) { decisions << line << '\n'; };
  const Outcome first = outcome_of(recorded);
  EXPECT_EQ(first.failures, 1U);
  const auto cluster = cluster_of_run(decisions, "d.jsonl");
  ASSERT_TRUE(cluster.has_value()) << to_string(cluster.error());
  ASSERT_EQ(cluster->workers.size(), 3U);
  const std::vector<PresenceSpec>& presence = cluster->workers[1].presence;
  ASSERT_EQ(presence.size(), 2U);
  EXPECT_NEAR(*presence[0].leaves, 10.5, 0.3);
  EXPECT_NEAR(presence[1].joins, 20, 0.6);
  EXPECT_EQ(presence[1].leaves, std::nullopt);
  EXPECT_NEAR(cluster->workers[2].presence.at(0).joins, 5.25, 0.3);
  EXPECT_EQ(cluster->workers[0].presence.at(0).leaves, std::nullopt);
}

sync::Event joined(int at, std::uint32_t worker) {
  return {.now = seconds(at), .what = sync::Joined{WorkerId{worker}}};
}
sync::Event left(int at, std::uint32_t worker) {
  return {.now = seconds(at), .what = sync::Left{WorkerId{worker}}};
}
sync::Event pushed(int at, std::uint32_t worker, Incarnation incarnation, Step step) {
  return {.now = seconds(at), .what = sync::Pushed{{WorkerId{worker}, incarnation, step}}};
}

ClusterSpec cluster_of(const std::vector<parameter_server::DecisionLine>& lines) {
  std::stringstream text;
  for (const parameter_server::DecisionLine& line : lines) text << to_json(line) << '\n';
  auto cluster = cluster_of_run(text, "d.jsonl");
  EXPECT_TRUE(cluster.has_value()) << to_string(cluster.error());
  return cluster ? std::move(*cluster) : ClusterSpec{};
}

// Neither a step that death cut off nor a second push of the same step is a step.
TEST(Run, AStepIsFromAReleaseToItsPush) {
  const auto release = [](std::uint32_t worker) {
    return sync::Decision{.release = {WorkerId{worker}}};
  };
  const ClusterSpec cluster = cluster_of({
      {joined(0, 0), release(0)},
      {joined(1, 1), release(1)},
      {pushed(2, 0, 1, 0), {}},
      {pushed(3, 0, 1, 1), release(0)},  // not released: no step
      {left(4, 0), {}},                  // in the middle of one
      {joined(9, 0), {}},
      {pushed(10, 0, 2, 0), release(0)},
      {pushed(13, 0, 2, 1), release(0)},
      {pushed(14, 1, 1, 0), release(1)},
      {pushed(18, 1, 1, 1), {}},
  });
  ASSERT_EQ(cluster.workers.size(), 2U);
  EXPECT_EQ(cluster.workers[0].speed.step, sim::trace_of({seconds(2), seconds(3)}, 1));
  EXPECT_EQ(cluster.workers[1].speed.step, sim::trace_of({seconds(13), seconds(4)}, 1));
}

TEST(Run, WhoWasAlwaysCancelledIsNamed) {
  const parameter_server::DecisionLine lines[] = {
      {joined(0, 0), {.release = {WorkerId{0}}}},
      {joined(0, 1), {.release = {WorkerId{1}}}},
      {pushed(2, 0, 1, 0), {.cancel = {WorkerId{1}}, .release = {WorkerId{0}, WorkerId{1}}}},
  };
  std::stringstream text;
  for (const parameter_server::DecisionLine& line : lines) text << to_json(line) << '\n';
  EXPECT_THAT(to_string(cluster_of_run(text, "d.jsonl").error()),
              HasSubstr("worker 1 was cancelled before each of its pushes"));
}

// Back at the same instant: as if it had not gone.
TEST(Run, StaysThatTouchAreOne) {
  const auto release = [](std::uint32_t worker) {
    return sync::Decision{.release = {WorkerId{worker}}};
  };
  const ClusterSpec cluster = cluster_of({
      {joined(0, 0), release(0)},
      {joined(0, 1), release(1)},
      {left(4, 0), {}},
      {joined(4, 0), release(0)},
      {left(8, 0), {}},
      {joined(12, 0), release(0)},
      {pushed(14, 0, 3, 0), release(0)},
      {pushed(20, 1, 1, 0), release(1)},
      {pushed(24, 1, 1, 1), release(1)},
  });
  const std::vector<PresenceSpec>& presence = cluster.workers.at(0).presence;
  ASSERT_EQ(presence.size(), 2U);
  EXPECT_EQ(presence[0].leaves, 8);
  EXPECT_EQ(presence[1].joins, 12);
}

TEST(Run, ALineThatIsNoneIsNamed) {
  std::istringstream torn("{\"now\": 1, \"event\": \"joi");
  const Error error = cluster_of_run(torn, "d.jsonl").error();
  EXPECT_EQ(error.where, "d.jsonl:1");
  EXPECT_THAT(error.what, HasSubstr("torn"));
  EXPECT_EQ(error.code, Code::Corruption);
  // One in the middle is no torn one.
  std::istringstream damaged("\n{\"now\": 1, \"event\": \"joi\n");
  const Error other = cluster_of_run(damaged, "d.jsonl").error();
  EXPECT_EQ(other.where, "d.jsonl:2");
  EXPECT_THAT(other.what, Not(HasSubstr("torn")));
  std::istringstream nothing("");
  EXPECT_THAT(to_string(cluster_of_run(nothing, "d.jsonl").error()), HasSubstr("no worker pushes"));
  parameter_server::DecisionLine late{.event = {.now = seconds(2), .what = sync::Joined{{0}}}};
  parameter_server::DecisionLine early{.event = {.now = seconds(1), .what = sync::Joined{{1}}}};
  std::istringstream back(cat(to_json(late), "\n\n", to_json(early), "\n"));
  EXPECT_THAT(to_string(cluster_of_run(back, "d.jsonl").error()),
              HasSubstr("d.jsonl:3: time goes back here"));
}

// ---- the simulator's side ----

TEST(Put, EverythingReachesTheScenario) {
  sim::Scenario scenario;
  scenario.speeds.resize(7);
  put(parsed(
          R"({"servers": 3, "service_time": 0.25, "network": {"latency": 0.5, "bandwidth": 1000, "upload": 50, "uneven": 1.5},
    "workers": [{"step": 1}, {"step": 2, "network": {"latency": 0.125}, 
                 "presence": [{"joins": 1, "leaves": 5}, {"joins": 8, "dies": 9}]}]})"),
      scenario);
  EXPECT_EQ(scenario.run.workers, 2U);
  EXPECT_EQ(scenario.run.servers, 3U);
  EXPECT_EQ(scenario.service_time, milliseconds(250));
  EXPECT_EQ(scenario.network.latency, milliseconds(500));
  EXPECT_EQ(scenario.network.jitter, Duration{});
  EXPECT_EQ(scenario.network.bytes_per_second, 1000U);
  EXPECT_EQ(scenario.speeds.size(), 2U);
  EXPECT_EQ(scenario.speeds.at(1).step, sim::Constant{seconds(2)});
  EXPECT_FALSE(scenario.links.at(0).has_value());
  EXPECT_EQ(scenario.links.at(1)->latency, milliseconds(125));
  EXPECT_EQ(scenario.links.at(1)->bytes_per_second, 1000U);
  EXPECT_EQ(scenario.links.at(1)->upload, 50U);
  EXPECT_EQ(scenario.links.at(1)->uneven, 1.5);
  EXPECT_THAT(scenario.start_at, ElementsAre(Duration{}, seconds(1)));
  ASSERT_EQ(scenario.departures.size(), 2U);
  EXPECT_FALSE(scenario.departures[0].dies);
  EXPECT_EQ(scenario.departures[0].at, seconds(5));
  EXPECT_EQ(scenario.departures[0].restart_after, seconds(3));
  EXPECT_TRUE(scenario.departures[1].dies);
  EXPECT_EQ(scenario.departures[1].restart_after, std::nullopt);
  EXPECT_EQ(scenario.departures[1].node, (NodeId{Role::Worker, 1}));
}

TEST(Put, AClusterWithoutWaysToLoseIsCalm) {
  sim::TestScenario scenario;
  put(equal_cluster(3), scenario);
  EXPECT_TRUE(scenario.is_calm());
  EXPECT_EQ(scenario.network.latency, Duration{});
  EXPECT_TRUE(scenario.links.empty());
}

TEST(Profiles, EachRunsUnderEachPolicy) {
  for (const ClusterSpec& profile : profiles()) {
    for (const char* policy : {"bsp", "asp", "ssp:3", "dssp:3-15", "elastic_bsp:15"}) {
      Experiment experiment = experiment_of(profile, policy);
      experiment.steps = 300;
      const Outcome outcome = outcome_of(experiment);
      EXPECT_EQ(outcome.pushes, 300 * profile.workers.size()) << profile.name << ' ' << policy;
      EXPECT_GT(outcome.seconds, 0);
    }
  }
}

TEST(Profiles, HaveTheRatiosTheyAreNamedFor) {
  const auto step = [](const char* name, std::size_t worker) {
    const auto found = std::ranges::find(profiles(), name, &ClusterSpec::name);
    return to_seconds(sim::mean_of(found->workers.at(worker).speed.step));
  };
  EXPECT_NEAR(step("gpu_generations", 3) / step("gpu_generations", 0), 1.9, 1e-9);
  EXPECT_NEAR(step("one_slow_of_eight", 7) / step("one_slow_of_eight", 0), 4, 1e-9);
  EXPECT_NEAR(step("heavy_tail", 0), 1, 1e-9);
  EXPECT_NEAR(step("demo", 3) / step("demo", 0), 3, 1e-9);
}

TEST(Corpus, IsReadOrRefused) {
  std::size_t files = 0;
  for (const auto& entry : std::filesystem::directory_iterator(
           std::filesystem::path(PACELINE_CORPUS) / "cluster_fuzz")) {
    std::ifstream in(entry.path(), std::ios::binary);
    const std::string bytes{std::istreambuf_iterator<char>(in), {}};
    LLVMFuzzerTestOneInput(reinterpret_cast<const std::uint8_t*>(bytes.data()), bytes.size());
    ++files;
  }
  EXPECT_GT(files, 0U);
}

}  // namespace cluster_spec_test
}  // namespace paceline::experiments
