#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <tuple>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/sim/network.h"
#include "paceline/sim/world.h"
#include "paceline/sync/registry.h"
#include "tests/sim/testing.h"

// The engine as `paceline sim` uses it: without checkers, with what clusters are made of.
namespace paceline::sim {
namespace engine_test {

using namespace testing;
using ::testing::DoubleNear;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using Kind = Fault::Kind;

// No latency, constant speeds, one sample a push: everything can be reckoned by hand.
TestScenario ideal(const std::string& policy, std::vector<Duration> steps, std::uint64_t pushes) {
  TestScenario scenario;
  scenario.policy = policy;
  scenario.run.workers = static_cast<std::uint32_t>(steps.size());
  scenario.run.servers = 2;
  scenario.run.samples = pushes;
  scenario.parameter_count = 2;
  scenario.network.latency = Duration{};
  for (const Duration step : steps) scenario.speeds.push_back({.step = step});
  return scenario;
}

class Recorder final : public Observer {
 public:
  void released(const PushId& push, Time at) override { note("released", push.worker, at); }
  void pushed(const PushId& push, Time at) override { note("pushed", push.worker, at); }
  void updated(std::span<const PushId> pushes, Time at) override {
    lines.push_back(cat("updated ", pushes.size(), " at ", to_seconds(at)));
  }
  std::vector<std::string> lines;

 private:
  void note(const char* what, WorkerId worker, Time at) {
    lines.push_back(cat(what, " ", worker, " at ", to_seconds(at)));
  }
};

class Failing final : public core::GradientSource, public core::Evaluation {
 public:
  std::uint64_t parameter_count() const override { return 2; }
  void initial_parameters(std::span<float>) override {}
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    if (++gradients == fails_at) return paceline::fail(Code::Unavailable, "the disk is full", "");
    for (const std::span<float> shard : task.gradient) std::ranges::fill(shard, 0.0F);
    return core::GradientResult{};
  }
  Result<core::EvaluationResult> evaluate(std::span<const float>) override {
    return paceline::fail(Code::Unavailable, "no test set", "");
  }
  std::uint64_t gradients = 0;
  std::uint64_t fails_at = 0;
};

class Unchecked : public ::testing::TestWithParam<const char*> {};
INSTANTIATE_TEST_SUITE_P(Sim, Unchecked, ::testing::ValuesIn(kPolicies));

TEST_P(Unchecked, DecidesAsTheCheckedRunDoes) {
  TestScenario scenario = plain(GetParam());
  scenario.network = {.latency = milliseconds(1),
                      .jitter = milliseconds(2),
                      .bytes_per_second = 100'000,
                      .loss = {2, 100}};
  scenario.departures = {{worker_node({1}), milliseconds(500), true, seconds(1)}};
  const SimResult checked = run_well(scenario);
  EXPECT_FALSE(checked.stats.failures.empty());
  std::vector<std::string> lines;
  const SimResult result =
      simulate(scenario, {.decisions = [&](std::string_view line) { lines.emplace_back(line); }});
  EXPECT_EQ(lines, checked.decisions);
  EXPECT_TRUE(result.decisions.empty());
  EXPECT_EQ(result.stats, checked.stats);
  EXPECT_EQ(result.parameters, checked.parameters);
  EXPECT_EQ(result.events, checked.events);
  EXPECT_EQ(result.exit_code, 0);
}

TEST_P(Unchecked, NothingToWaitForIsTheFirstReleaseAtZero) {
  const SimResult result = simulate(ideal(GetParam(), {seconds(1), seconds(1)}, 8));
  EXPECT_EQ(result.stats.started, Time{});
  EXPECT_EQ(result.stats.last_applied, seconds(4));
  EXPECT_EQ(result.stats.pushes.applied, 8U);
}

TEST(Engine, APolicyOfOnesOwnTakesThePlaceOfTheScenarios) {
  TestScenario scenario = plain("bsp");
  const SimOptions options{.policy = [] { return std::move(*sync::make_policy("asp")); }};
  const SimResult own = run(scenario, options);
  scenario.policy = "asp";
  const SimResult named = run_well(scenario);
  EXPECT_EQ(own.failure, "");
  EXPECT_EQ(own.decisions, named.decisions);
}

TEST(Engine, TheObserverSeesEachStep) {
  Recorder recorder;
  TestScenario scenario = ideal("bsp", {seconds(1), seconds(2)}, 2);
  run(scenario, {.observer = &recorder});
  EXPECT_THAT(recorder.lines, ElementsAre("released 0 at 0", "released 1 at 0", "pushed 0 at 1",
                                          "pushed 1 at 2", "updated 2 at 2"));
}

// Repetitions of a lost message are not a second release, push or update.
TEST(Engine, TheObserverSeesEachStepOnceWhateverIsLost) {
  for (const char* policy : kPolicies) {
    TestScenario scenario = plain(policy);
    scenario.network.loss = {10, 100};
    scenario.network.duplication = {10, 100};
    Recorder recorder;
    const SimResult result = run(scenario, {.observer = &recorder});
    std::map<std::string, std::uint64_t> seen;
    for (const std::string& line : recorder.lines) ++seen[line.substr(0, line.find(' '))];
    EXPECT_EQ(result.failure, "");
    EXPECT_EQ(seen["released"],
              60U + result.stats.samples.leases_lost + result.stats.pushes.cancelled);
    EXPECT_EQ(seen["pushed"], 60U);
    EXPECT_EQ(seen["updated"], result.stats.version);
  }
}

TEST(Engine, AGradientThatFailsIsAnErrorOfTheResult) {
  Failing failing;
  failing.fails_at = 3;
  const TestScenario scenario = ideal("asp", {seconds(1), seconds(1)}, 8);
  const SimResult result = simulate(scenario, {.source = &failing});
  EXPECT_THAT(result.error, HasSubstr("the disk is full"));
  EXPECT_THAT(result.error, HasSubstr("worker 0, step 1, at 2.0 s of virtual time: no gradient"));
  EXPECT_LE(failing.gradients, 4U) << "it goes on for nothing";
  EXPECT_EQ(result.ended, seconds(2));
}

TEST(Engine, AnEvaluationThatFailsIsAnErrorOfTheResult) {
  Failing failing;
  TestScenario scenario = ideal("asp", {seconds(1), seconds(1)}, 8);
  scenario.run.evaluation.enabled = true;
  scenario.run.evaluation.every_samples = 2;
  const SimResult result = simulate(scenario, {.source = &failing, .evaluation = &failing});
  EXPECT_THAT(result.error, HasSubstr("evaluator, at 1.0 s of virtual time: no evaluation"));
  EXPECT_THAT(result.error, HasSubstr("no test set"));
  EXPECT_LT(failing.gradients, 8U);
}

TEST(Engine, VirtualTimeHasABound) {
  TestScenario scenario = ideal("bsp", {seconds(40), seconds(70)}, 8);
  scenario.limit = seconds(100);
  const SimResult result = simulate(scenario);
  EXPECT_THAT(result.endless, HasSubstr("the run has not ended after 100 s of virtual time: 2 "
                                        "pushes are applied, 2 of 2 workers compute"));
  EXPECT_EQ(result.failure, "");
  EXPECT_LE(result.ended, seconds(100));
  scenario.limit = seconds(300);
  EXPECT_EQ(simulate(scenario).endless, "");
}

// Releases each worker once.
class Forgetful final : public sync::SyncPolicy {
 public:
  sync::Decision step(const sync::Event& event) override {
    const auto* joined = std::get_if<sync::Joined>(&event.what);
    if (joined == nullptr) return {.reason = "that was all"};
    return {.release = {joined->worker}, .reason = "once"};
  }
  std::string spec() const override { return "forgetful"; }
};

TEST(Engine, APolicyThatReleasesNobodyIsSeenSoon) {
  TestScenario scenario = ideal("bsp", {seconds(1), seconds(2)}, 8);
  scenario.limit = std::chrono::hours(24);
  const auto forgetful = [] { return std::make_unique<Forgetful>(); };
  const SimResult result = simulate(scenario, {.policy = forgetful});
  EXPECT_THAT(result.endless, HasSubstr("no worker has computed anything since 2.0 s of virtual "
                                        "time: 0 pushes are applied, 0 of 2 workers compute"));
  EXPECT_LT(result.ended, std::chrono::hours(2));
}

TEST(Engine, TheGapOfTheClocksIsThatOfThePolicy) {
  const auto gap = [](const std::string& policy) {
    TestScenario scenario = ideal(policy, {seconds(1), seconds(2)}, 1000);
    scenario.stop_at = milliseconds(11'500);
    return simulate(scenario).stats.pushes.clock_gap_max;
  };
  EXPECT_EQ(gap("bsp"), 1U);
  EXPECT_EQ(gap("ssp:3"), 4U);
  EXPECT_EQ(gap("asp"), 6U) << "eleven pushes to five";
}

// ---- joining and leaving ----

TEST(Engine, LateJoinersAreNotAwaited) {
  for (const char* policy : kPolicies) {
    TestScenario scenario = ideal(policy, {seconds(1), seconds(1), seconds(1)}, 30);
    scenario.start_at = {Duration{}, Duration{}, milliseconds(4500)};
    const SimResult result = run_well(scenario);
    EXPECT_EQ(result.stats.started, Time{}) << policy;
    EXPECT_GE(steps_of(result, 2), 5U) << policy;
    EXPECT_LE(steps_of(result, 2), 8U) << policy;
  }
}

TEST(Engine, AWorkerThatIsStoppedComesBack) {
  for (const char* policy : kPolicies) {
    TestScenario scenario = ideal(policy, {seconds(1), seconds(1), seconds(1)}, 60);
    scenario.reports_deaths = false;
    scenario.faults = {{.kind = Kind::Stop,
                        .node = worker_node({2}),
                        .at = milliseconds(3500),
                        .restart_after = milliseconds(4000)}};
    const SimResult result = run_well(scenario);
    EXPECT_TRUE(result.stats.failures.empty()) << policy;
    EXPECT_EQ(result.stats.samples.leases_lost, 1U) << policy;
    EXPECT_NEAR(static_cast<double>(steps_of(result, 2)), 17, 1) << policy;
  }
}

// ---- network and servers ----

TEST(Engine, AWorkersLinksAreItsOwn) {
  TestScenario scenario = ideal("asp", {seconds(1), seconds(1)}, 1000);
  scenario.links = {std::nullopt, LinkOptions{.latency = milliseconds(250)}};
  scenario.stop_at = seconds(100);
  const SimResult result = simulate(scenario);
  EXPECT_EQ(steps_of(result, 0), 100U);
  // From one push to the next: the push, its notice and the release on their way, and the step.
  EXPECT_EQ(steps_of(result, 1), 66U);
}

TEST(Engine, PayloadsCountByTheirScale) {
  TestScenario scenario = ideal("asp", {seconds(1)}, 1000);
  scenario.links = {LinkOptions{.bytes_per_second = 1000}};
  scenario.payload_scale = 250;  // each of two shards of one float takes a second, each way
  scenario.stop_at = seconds(301);
  const SimResult result = simulate(scenario);
  EXPECT_NEAR(static_cast<double>(result.stats.pushes.applied), 301 / 5.1, 3);
  EXPECT_EQ(result.stats.bytes.pushed % 2000, 0U);
  EXPECT_NEAR(static_cast<double>(result.stats.bytes.pushed),
              2000.0 * static_cast<double>(result.stats.pushes.applied), 4000);
}

// Ten supersteps with a model that takes a second on a wire.
double seconds_of(std::uint32_t workers, std::uint32_t servers, std::uint64_t upload = 0) {
  TestScenario scenario = ideal("bsp", std::vector<Duration>(workers, seconds(1)), 10 * workers);
  scenario.run.servers = servers;
  scenario.parameter_count = 8;
  scenario.payload_scale = 1000;
  scenario.network.bytes_per_second = 32'000;
  scenario.links = {LinkOptions{.bytes_per_second = 32'000, .upload = upload}};
  const SimResult result = simulate(scenario);
  EXPECT_EQ(result.stats.pushes.applied, 10U * workers);
  return to_seconds(result.stats.last_applied - result.stats.started);
}

TEST(Engine, AMachineHasOneWireForAllItsPeers) {
  // Pull, compute, push: more servers do not make a worker's wire wider.
  for (const std::uint32_t servers : {1U, 2U, 8U}) EXPECT_NEAR(seconds_of(1, servers), 30, 0.5);
  // Four share that of one server: 4 s down, 1 s of computing, 4 s up. With four servers each has a
  // quarter of the bytes.
  EXPECT_NEAR(seconds_of(4, 1), 90, 1);
  EXPECT_NEAR(seconds_of(4, 4), 30, 1);
  EXPECT_NEAR(seconds_of(1, 1, 8'000), 60, 0.5) << "4 s up";
}

TEST(Engine, ASlowWireHoldsUpNobodyElse) {
  for (const std::uint32_t servers : {1U, 8U}) {
    TestScenario scenario = ideal("asp", {seconds(1), seconds(1)}, 1000);
    scenario.run.servers = servers;
    scenario.parameter_count = 8;
    scenario.payload_scale = 1000;
    scenario.links = {LinkOptions{.bytes_per_second = 4000}};
    scenario.stop_at = seconds(100);
    EXPECT_EQ(steps_of(simulate(scenario), 1), 100U) << servers;
  }
}

TEST(Engine, AServerTakesOnePushAfterTheOther) {
  TestScenario scenario = ideal("bsp", {seconds(1), seconds(1), seconds(1), seconds(1)}, 40);
  scenario.service_time = milliseconds(100);
  const SimResult result = run_well(scenario);
  // A superstep is 1 s and four pushes of 0.1 s, which wait 0, 0.1, 0.2 and 0.3 s.
  EXPECT_EQ(result.stats.last_applied - result.stats.started, seconds(14));
  EXPECT_DOUBLE_EQ(result.server_queue_seconds, 0.15);
  EXPECT_THAT(result.server_busy_share,
              ElementsAre(DoubleNear(4.0 / 14, 1e-9), DoubleNear(4.0 / 14, 1e-9)));
}

// A server that is behind by more than a worker's timeout is asked, and not given pushes twice.
TEST(Engine, AQuestionWaitsBehindThePush) {
  TestScenario scenario = ideal("asp", {seconds(1), seconds(1), seconds(1), seconds(1)}, 40);
  scenario.service_time = seconds(1);
  const SimResult result = run_well(scenario);
  EXPECT_EQ(result.stats.pushes.repeated, 0U);
  EXPECT_NEAR(result.server_queue_seconds, 2, 0.5);
  EXPECT_THAT(result.server_busy_share[0], DoubleNear(1, 0.05));
}

// ---- the cut ----

TEST(Engine, ARunIsCutWithItsOpenWaits) {
  TestScenario scenario = ideal("bsp", {seconds(1), seconds(10)}, 1000);
  scenario.stop_at = seconds(16);
  const SimResult result = simulate(scenario);
  EXPECT_EQ(result.failure, "");
  EXPECT_EQ(result.exit_code, -1);
  EXPECT_EQ(result.ended, seconds(16));
  EXPECT_EQ(result.stats.pushes.applied, 2U);
  EXPECT_EQ(result.stats.workers[0].waited, seconds(9 + 5));
  EXPECT_EQ(result.stats.now, seconds(16));
}

TEST(Engine, TheCutCountsFromTheFirstRelease) {
  TestScenario scenario = ideal("asp", {seconds(1)}, 1000);
  scenario.network.latency = milliseconds(1);
  scenario.start_within = seconds(2);
  scenario.stop_at = milliseconds(5500);
  const SimResult result = simulate(scenario);
  EXPECT_GT(result.stats.started, Time{});
  EXPECT_EQ(result.ended, result.stats.started + milliseconds(5500));
  EXPECT_EQ(result.stats.pushes.applied, 5U);
}

TEST(Engine, ABudgetThatEndsBeforeTheCutEndsTheRun) {
  TestScenario scenario = ideal("asp", {seconds(1)}, 3);
  scenario.stop_at = seconds(10);
  const SimResult result = simulate(scenario);
  EXPECT_EQ(result.exit_code, 0);
  EXPECT_EQ(result.stats.last_applied, seconds(3));
}

// ---- the order of what happens ----

// Against a set of (time, number): plans for now and for later, and many at one time.
TEST(World, TheOneThatWasPlannedFirstComesFirst) {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    World world;
    Rng rng(seed);
    std::set<std::pair<Time, std::uint64_t>> expected;  // to come
    std::uint64_t planned = 0;
    std::uint64_t run = 0;
    const auto plan = [&](Time at) {
      const std::uint64_t number = ++planned;
      expected.insert({at, number});
      world.plan(at, [&, at, number] {
        ASSERT_FALSE(expected.empty());
        EXPECT_EQ(*expected.begin(), std::pair(at, number)) << "seed " << seed;
        EXPECT_EQ(world.now(), at);
        expected.erase({at, number});
        ++run;
      });
    };
    for (int round = 0; round < 400; ++round) {
      for (std::uint64_t burst = rng.below(40); burst > 0; --burst) {
        plan(world.now() + Duration{rng.chance(1, 2) ? 0 : rng.between(0, 4)});
      }
      for (std::uint64_t done = rng.below(40); done > 0 && !world.is_empty(); --done) {
        EXPECT_EQ(world.next(), expected.begin()->first);
        world.run_next();
      }
    }
    while (!world.is_empty()) world.run_next();
    EXPECT_TRUE(expected.empty()) << expected.size() << " were lost";
    EXPECT_EQ(run, planned);
  }
}

// What is planned while something happens comes after what was planned for then before.
TEST(World, AnEarlierPlanForNowComesBeforeANewOne) {
  World world;
  std::vector<int> order;
  const Time then{5};
  world.plan(then, [&] {
    order.push_back(1);
    world.plan(then, [&] { order.push_back(3); });
  });
  world.plan(then, [&] { order.push_back(2); });
  while (!world.is_empty()) world.run_next();
  EXPECT_EQ(order, (std::vector<int>{1, 2, 3}));
}

// 5 s down, 1 s of computing, 5 s up: the others do not notice.
TEST(Engine, AJoinerWithASlowDownloadHoldsUpNobody) {
  TestScenario scenario = ideal("asp", {seconds(1), seconds(1), seconds(1)}, 1000);
  scenario.parameter_count = 8;
  scenario.payload_scale = 1000;
  scenario.links = {std::nullopt, std::nullopt, LinkOptions{.bytes_per_second = 6400}};
  scenario.start_at = {Duration{}, Duration{}, milliseconds(20'500)};
  scenario.stop_at = seconds(100);
  const SimResult result = simulate(scenario);
  EXPECT_EQ(steps_of(result, 0), 100U);
  EXPECT_EQ(steps_of(result, 1), 100U);
  EXPECT_NEAR(static_cast<double>(steps_of(result, 2)), 7, 1);
}

class Listener final : public Endpoints {
 public:
  bool is_alive(Pid) const override { return true; }
  bool answers(Pid) const override { return true; }
  void deliver(Pid, core::Input) override {}
  void receive(Pid, core::Input&) override { ++came; }
  std::uint64_t came = 0;
};

TEST(Network, EachMessageHasAFateOfItsOwn) {
  TestScenario scenario;
  scenario.network.loss = {1, 2};
  World world;
  Listener listener;
  Topology topology(world, scenario);
  Network network(world, listener, topology, scenario);
  network.process_started(0, kCoordinator, 0);
  network.process_started(1, worker_node({0}), 0);
  network.connect(1, kCoordinator);
  while (!world.is_empty()) world.run_next();
  for (std::uint64_t i = 0; i < 1000; ++i) {  // at one moment
    core::Send send{kCoordinator, protocol::Ping{i}, nullptr};
    network.send(1, send);
  }
  while (!world.is_empty()) world.run_next();
  EXPECT_NEAR(static_cast<double>(listener.came), 500, 80);
}

}  // namespace engine_test
}  // namespace paceline::sim
