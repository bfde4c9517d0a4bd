#include "paceline/core/coordinator/coordinator.h"

#include "paceline/algo/sync/registry.h"
#include "paceline/core/sample_stream.h"
#include "paceline/core/testing.h"

namespace paceline::core {
namespace coordinator_test {

using namespace testing;
using ::testing::Contains;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Not;
using ::testing::SizeIs;

protocol::Range first_range(const protocol::Lease& lease) { return lease.samples.ranges.at(0); }

// Two servers and `workers` workers, spoken for by the test.
class CoordinatorTest : public ::testing::Test {
 protected:
  void make(const std::string& policy, std::uint32_t workers = 2, std::uint64_t samples = 12) {
    options_.workers = workers;
    options_.servers = 2;
    options_.samples = samples;
    options_.batch_size = 2;
    coordinator_.emplace(options_, *sync::make_policy(policy));
    step(Started{});
  }
  // The last model is written at once.
  Outputs step(const Input& input) {
    Outputs outputs = coordinator_->step(now_, input);
    const auto saves = all_of<Save>(outputs);
    if (saves.empty() || saves.back().when == Save::When::Running) return outputs;
    EXPECT_THAT(sent<protocol::Finish>(outputs), IsEmpty()) << "somebody may have to save it again";
    std::ranges::move(coordinator_->step(now_, Saved{}), std::back_inserter(outputs));
    return outputs;
  }
  Outputs say(NodeId node, protocol::Message message) {
    return step(from(node, std::move(message)));
  }

  void servers_in() {
    for (std::uint32_t s = 0; s < 2; ++s) {
      step(PeerUp{server_node(s)});
      say(server_node(s), protocol::Register{10 + s, "s"});
    }
  }
  void evaluator_in() {
    step(PeerUp{kEvaluator});
    say(kEvaluator, protocol::Join{7, 1, 10});
  }
  Outputs join(std::uint32_t worker, std::uint64_t process_id = 1, std::uint64_t attempt = 1) {
    step(PeerUp{worker_node({worker})});
    return say(worker_node({worker}), joining(process_id, attempt));
  }
  static protocol::Join joining(std::uint64_t process_id, std::uint64_t attempt,
                                std::uint64_t floats = 10, std::uint64_t samples = 100) {
    return {process_id, attempt, floats, samples, {{"w", {floats}}}, ""};
  }
  // All in; the outputs of the start.
  Outputs start() {
    servers_in();
    for (std::uint32_t w = 0; w < options_.workers; ++w) join(w, 100 + w);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    Outputs outputs;
    for (std::uint32_t w = 0; w < options_.workers; ++w) {
      outputs = say(worker_node({w}), protocol::Ready{Incarnation{1} + w});
    }
    return outputs;
  }
  Outputs held(const PushId& push, std::uint64_t samples = 2) {
    const protocol::Held report{.push = push, .samples = samples, .failed = samples == 0 ? 2U : 0U};
    say(server_node(0), report);
    return say(server_node(1), report);
  }
  // A server's part of a checkpoint.
  Outputs give(std::uint32_t server, Version version, Step number = 1) {
    return step(from(server_node(server), protocol::Parameters{0, number, version},
                     payload_of({1, 2, 3, 4, 5})));
  }
  // Both servers' parts, once the run is ending.
  Outputs give_the_model(Version version) {
    give(0, version);
    return give(1, version);
  }
  const RunStats& stats() const { return coordinator_->stats(); }

  CoordinatorOptions options_;
  std::optional<Coordinator> coordinator_;
  Time now_{};
};

TEST_F(CoordinatorTest, CutsTheParametersOverTheServersAndAsksOneToInitialise) {
  make("bsp");
  servers_in();
  const auto welcomes = sent<protocol::Welcome>(join(0));
  ASSERT_FALSE(welcomes.empty());
  EXPECT_TRUE(welcomes[0].initialise);
  EXPECT_THAT(welcomes[0].shards,
              ElementsAre(protocol::Shard{0, "s", 0, 5}, protocol::Shard{1, "s", 5, 5}));
  EXPECT_FALSE(sent<protocol::Welcome>(join(1))[0].initialise);
}

TEST_F(CoordinatorTest, ReleasesTheFirstSuperstepInRankOrder) {
  make("bsp", 3);
  const auto releases = sent<protocol::Lease>(start());
  ASSERT_THAT(releases, SizeIs(3));
  for (std::uint64_t w = 0; w < 3; ++w) {
    EXPECT_EQ(releases[w].round, (protocol::Round{.batch = 2, .length = 1, .lr = 0.1F}));
    EXPECT_EQ(releases[w].samples, (protocol::SampleStream{0, {{2 * w, 2}}}));
  }
  EXPECT_EQ(stats().phase, Phase::Training);
}

TEST_F(CoordinatorTest, StartsNothingBeforeEveryServerHasItsFirstParameters) {
  make("bsp");
  servers_in();
  join(0);
  join(1, 2);
  say(worker_node({0}), protocol::Ready{1});
  say(server_node(0), protocol::Initialised{});
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({1}), protocol::Ready{2})), IsEmpty());
  EXPECT_THAT(sent<protocol::Lease>(say(server_node(1), protocol::Initialised{})), SizeIs(2));
}

TEST_F(CoordinatorTest, StartsWithAsManyWorkersAsItIsToldAndTheOthersJoin) {
  options_.start_workers = 2;
  make("asp", 4);
  servers_in();
  for (std::uint32_t w = 0; w < 3; ++w) join(w, 100 + w);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({2}), protocol::Ready{3})), IsEmpty());
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})), SizeIs(2));
  EXPECT_EQ(stats().phase, Phase::Training);
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({1}), protocol::Ready{2})), SizeIs(1));
}

// Workers that were never awaited are not late; without the option they are.
TEST_F(CoordinatorTest, WhoeverIsNotAwaitedIsNotLate) {
  for (const std::uint32_t start_workers : {0U, 2U}) {
    now_ = Time{};
    options_.start_workers = start_workers;
    make("asp", 3);
    servers_in();
    join(0);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    say(worker_node({0}), protocol::Ready{1});
    now_ = seconds(61);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Pong{});
    say(worker_node({0}), protocol::Pong{});
    step(TimerFired{TimerId::Tick});
    EXPECT_EQ(stats().phase, Phase::Training);
    EXPECT_THAT(stats().failures, SizeIs(start_workers == 0 ? 2 : 0));
  }
}

// Workers of other hosts: the run's model is not theirs to say, and nobody waits for them.
TEST_F(CoordinatorTest, AnotherHostBringsWorkersAtAnyTime) {
  make("asp", 1);
  const auto is_refused = [&](const Outputs& answer) {
    return !sent<protocol::Expelled>(answer).empty();
  };
  EXPECT_TRUE(is_refused(join(1, 9))) << "it has no slot";
  step(SlotsAdded{2});
  servers_in();
  EXPECT_THAT(join(1, 9), IsEmpty()) << "it comes before the run's own worker, and asks again";
  join(0, 100);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  ASSERT_FALSE(is_refused(join(1, 9)));
  step(PeerDown{worker_node({1}), "it has gone again"});
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})), SizeIs(1))
      << "it starts alone";
  protocol::Join caching = joining(10, 1);
  caching.caches_model = true;
  say(worker_node({2}), caching);
  const Outputs begun = say(worker_node({2}), protocol::Ready{3});
  EXPECT_THAT(sent<protocol::Lease>(begun), SizeIs(1));
  EXPECT_THAT(receivers<protocol::CommitMarker>(begun), ElementsAre(worker_node({2})))
      << "its host may have to lead the run";
  EXPECT_THAT(stats().workers, SizeIs(3));
}

TEST_F(CoordinatorTest, ASilentWorkerIsNamedWithinThreeSecondsAndStaysIfItWasOnlySlow) {
  make("asp");
  start();
  std::vector<Time> named;
  while ((now_ += milliseconds(250)) < seconds(10)) {
    for (const NodeId node : {server_node(0), server_node(1), worker_node({0})})
      say(node, protocol::Pong{});
    for (const Log& line : all_of<Log>(step(TimerFired{TimerId::Tick}))) {
      if (line.text.starts_with("worker 1 has been silent")) named.push_back(now_);
    }
  }
  EXPECT_THAT(named, ElementsAre(seconds(3)));
  held({{1}, 2, 0});
  EXPECT_EQ(stats().pushes.applied, 1U);
}

// Rates of a half, as each push is one of two workers'; the second comes one push late.
TEST_F(CoordinatorTest, AnUpdateSaysWhatBecomesOfTheMomentum) {
  options_.optimizer.momentum = 0.9;
  for (const auto scale : {optim::MomentumScale::None, optim::MomentumScale::Backdated}) {
    options_.momentum_scale = scale;
    make("asp", 2);
    start();
    const auto momentum_of = [&](const PushId& push) {
      return sent<protocol::Decide>(held(push)).at(0).updates.at(0).momentum;
    };
    const auto first = momentum_of({{0}, 1, 0});
    const auto second = momentum_of({{1}, 2, 0});
    if (scale == optim::MomentumScale::None) {
      EXPECT_EQ(first, std::nullopt);
      EXPECT_EQ(second, std::nullopt);
      continue;
    }
    EXPECT_FLOAT_EQ(first->kept, 0.9486833F);
    EXPECT_FLOAT_EQ(first->entered, 0.9486833F / 0.9F / 2);
    // Half a push behind in the mean, of two workers, threefold: 0.9^(3/4).
    EXPECT_FLOAT_EQ(second->entered, 0.9486833F / 0.9F / 2 * 0.9240211F);
  }
}

TEST_F(CoordinatorTest, UnderBspTheMomentumIsTheConfiguredOne) {
  options_.optimizer.momentum = 0.9;
  options_.momentum_scale = optim::MomentumScale::Backdated;
  make("bsp", 2);
  start();
  held({{0}, 1, 0});
  const auto decides = sent<protocol::Decide>(held({{1}, 2, 0}));
  ASSERT_EQ(decides.at(0).updates.at(0).pushes.size(), 2U);
  EXPECT_EQ(decides[0].updates[0].momentum, std::nullopt);
}

// The gap right after a push, to the slowest that is in; a joiner begins where the slowest is.
TEST_F(CoordinatorTest, TheGreatestGapOfTheClocks) {
  options_.start_workers = 2;
  make("asp", 3, 100);
  start();
  held({{0}, 1, 0});
  held({{0}, 1, 1});
  EXPECT_EQ(stats().pushes.clock_gap_max, 2U);
  for (Step step = 0; step < 6; ++step) held({{1}, 2, step});  // 6 : 2
  EXPECT_EQ(stats().pushes.clock_gap_max, 6U) << "worker 2 is at 0";
  say(worker_node({2}), protocol::Goodbye{});
  join(2, 200);
  say(worker_node({2}), protocol::Ready{4});
  for (Step step = 6; step < 8; ++step) held({{1}, 2, step});  // 8 : 2 : 2
  EXPECT_EQ(stats().pushes.clock_gap_max, 6U);
  held({{2}, 4, 0});
  held({{1}, 2, 8});  // 9 : 3 : 2
  EXPECT_EQ(stats().pushes.clock_gap_max, 7U);
}

TEST_F(CoordinatorTest, DecisionsAreRecordedOnlyIfAskedFor) {
  make("asp", 1);
  EXPECT_THAT(all_of<Record>(start()), SizeIs(1));
  options_.recording.decisions = false;
  make("asp", 1);
  EXPECT_THAT(all_of<Record>(start()), IsEmpty());
}

TEST_F(CoordinatorTest, OpenWaitsCountWhenAsked) {
  make("bsp");
  start();
  now_ = seconds(1);
  held({{0}, 1, 0});
  EXPECT_EQ(stats().workers[0].waited, Duration{});
  EXPECT_EQ(coordinator_->stats_at(seconds(5)).workers[0].waited, seconds(4));
  now_ = seconds(6);
  held({{1}, 2, 0});
  EXPECT_EQ(stats().workers[0].waited, seconds(5));
  EXPECT_EQ(coordinator_->stats_at(seconds(9)).workers[0].waited, seconds(5));
}

TEST_F(CoordinatorTest, AWorkerThatJoinsAnewBeforeItWasMissedHasLeft) {
  make("bsp");
  start();
  const auto decides = sent<protocol::Decide>(say(worker_node({1}), joining(101, 2)));
  ASSERT_FALSE(decides.empty());
  EXPECT_THAT(decides[0].drop, ElementsAre(PushId{{1}, 2, 0}));
  const auto releases = sent<protocol::Lease>(say(worker_node({1}), protocol::Ready{3}));
  ASSERT_THAT(releases, SizeIs(1));
  EXPECT_EQ(first_range(releases[0]).begin, 2U);
}

TEST_F(CoordinatorTest, APushCountsOnceWhenAllServersHoldIt) {
  make("asp");
  start();
  const PushId push{{0}, 1, 0};
  EXPECT_THAT(sent<protocol::Decide>(say(server_node(0), protocol::Held{push, 2})), IsEmpty());
  EXPECT_THAT(sent<protocol::Decide>(say(server_node(0), protocol::Held{push, 2})), IsEmpty());
  const auto decides = sent<protocol::Decide>(say(server_node(1), protocol::Held{push, 2}));
  ASSERT_THAT(decides, SizeIs(2)) << "one for each server";
  EXPECT_THAT(decides[0].updates[0].pushes, ElementsAre(push));
  EXPECT_EQ(decides[0].updates[0].lr, 0.05F) << "0.1 for one of two";
  EXPECT_THAT(sent<protocol::Decide>(held(push)), IsEmpty());
  EXPECT_EQ(stats().version, 1U);
  EXPECT_THAT(sent<protocol::Decide>(held({{0}, 7, 0})), IsEmpty())
      << "of no incarnation that there is";
}

TEST_F(CoordinatorTest, TheBarrierIsOneUpdateInRankOrder) {
  make("bsp");
  start();
  EXPECT_THAT(sent<protocol::Decide>(held({{1}, 2, 0})), IsEmpty());
  now_ += seconds(2);
  const Outputs outputs = held({{0}, 1, 0});
  const auto decide = sent<protocol::Decide>(outputs).at(0);
  EXPECT_THAT(decide.updates.at(0).pushes, ElementsAre(PushId{{0}, 1, 0}, PushId{{1}, 2, 0}));
  EXPECT_EQ(decide.updates.at(0).lr, 0.1F);
  EXPECT_THAT(decide.recipients, SizeIs(2));
  EXPECT_THAT(sent<protocol::Lease>(outputs), SizeIs(2));
  EXPECT_EQ(stats().pushes.barriers, 1U);
  EXPECT_EQ(stats().workers[1].waited, seconds(2));
  EXPECT_EQ(stats().workers[0].waited, seconds(0));
}

TEST_F(CoordinatorTest, NewDecisionsDoNotPutOffTheRepetitionOfALostOne) {
  make("asp");
  start();
  held({{0}, 1, 0});
  say(server_node(0), protocol::Decided{coordinator_->decisions(), 0});
  now_ += milliseconds(800);
  held({{0}, 1, 1});
  say(server_node(0), protocol::Decided{coordinator_->decisions(), 0});
  now_ += milliseconds(800);
  EXPECT_THAT(receivers<protocol::Decide>(step(TimerFired{TimerId::Tick})),
              ::testing::AllOf(SizeIs(::testing::Ge(2)), ::testing::Each(server_node(1))));
}

TEST_F(CoordinatorTest, RepeatsADecisionUntilItIsDone) {
  make("asp");
  start();
  held({{0}, 1, 0});
  const std::uint64_t number = coordinator_->decisions();
  say(server_node(0), protocol::Decided{number, 0});
  now_ += seconds(2);
  EXPECT_THAT(receivers<protocol::Decide>(step(TimerFired{TimerId::Tick})),
              ::testing::Each(server_node(1)));
  say(server_node(1), protocol::Decided{number, 3});
  now_ += seconds(2);
  EXPECT_THAT(sent<protocol::Decide>(step(TimerFired{TimerId::Tick})), IsEmpty());
  EXPECT_EQ(stats().pushes.repeated, 3U);
}

TEST_F(CoordinatorTest, ALostWorkersBatchGoesToSomebodyElse) {
  make("asp");
  start();
  const Outputs outputs = step(PeerDown{worker_node({1}), "reset"});
  EXPECT_THAT(sent<protocol::Decide>(outputs).at(0).drop, ElementsAre(PushId{{1}, 2, 0}));
  ASSERT_THAT(stats().failures, SizeIs(1));
  EXPECT_EQ(stats().failures[0].cause, FailureCause::Connection);
  EXPECT_EQ(stats().samples.leases_lost, 1U);
  const Outputs next = held({{0}, 1, 0});
  EXPECT_EQ(first_range(sent<protocol::Lease>(next).at(0)).begin, 2U);
  EXPECT_EQ(sent<protocol::Decide>(next).at(0).updates.at(0).lr, 0.05F) << "planned with the other";
  EXPECT_EQ(sent<protocol::Decide>(held({{0}, 1, 1})).at(0).updates.at(0).lr, 0.1F) << "now alone";
}

TEST_F(CoordinatorTest, ACompletePushCountsThoughItsWorkerDied) {
  make("bsp");
  start();
  held({{1}, 2, 0});
  step(PeerDown{worker_node({1}), "reset"});
  EXPECT_EQ(stats().samples.leases_lost, 0U);
  const auto decide = sent<protocol::Decide>(held({{0}, 1, 0})).at(0);
  EXPECT_THAT(decide.updates.at(0).pushes, SizeIs(2));
}

TEST_F(CoordinatorTest, ABrokenLinkAndTheDeathBehindItAreOneFailureTheNextOneAnother) {
  make("asp");
  start();
  const NodeId one = worker_node({1});
  step(PeerDown{one, "reset"});
  step(ProcessDied{.node = one, .signal = 9, .cause = "killed"});
  ASSERT_THAT(stats().failures, SizeIs(1));
  EXPECT_EQ(stats().failures[0].signal, 9);
  EXPECT_EQ(stats().failures[0].text, "killed (reset)");
  join(1, 200);
  step(ProcessDied{.node = one, .exit_code = 3, .cause = "no data"});
  step(PeerDown{one, "reset"});
  ASSERT_THAT(stats().failures, SizeIs(2));
  EXPECT_EQ(stats().failures[1].exit_code, 3);
}

TEST_F(CoordinatorTest, TheEarlierIncarnationIsToldSoAndChangesNothing) {
  make("asp");
  start();
  step(PeerDown{worker_node({1}), "reset"});
  join(1, 101, 2);
  const Outputs outputs = say(worker_node({1}), protocol::Ask{2, 0});
  EXPECT_THAT(sent<protocol::Expelled>(outputs), SizeIs(1));
  EXPECT_EQ(sent<protocol::Expelled>(outputs)[0].incarnation, 2U);
  EXPECT_THAT(sent<protocol::Lease>(outputs), IsEmpty());
}

TEST_F(CoordinatorTest, RefusesWhoDoesNotFit) {
  make("bsp");
  servers_in();
  join(0);
  const auto why = [&](NodeId node, protocol::Join join) {
    const auto refusals = sent<protocol::Expelled>(say(node, join));
    return refusals.empty() || refusals[0].incarnation != 0 ? "" : refusals[0].why;
  };
  EXPECT_THAT(why(worker_node({1}), joining(2, 1, 11)), HasSubstr("11 parameters"));
  EXPECT_THAT(why(worker_node({1}), joining(2, 1, 10, 99)), HasSubstr("99 samples"));
  EXPECT_THAT(why(worker_node({2}), joining(2, 1)), HasSubstr("2 workers"));
  join(0, 50);
  EXPECT_THAT(why(worker_node({0}), joining(1, 2)), HasSubstr("another process"));
}

TEST_F(CoordinatorTest, EndsWithTheParametersOfTheLastVersionOnAllShards) {
  make("asp", 1, 2);
  start();
  const Outputs last = held({{0}, 1, 0});
  EXPECT_EQ(stats().phase, Phase::Finishing);
  EXPECT_THAT(sent<protocol::Decide>(last), SizeIs(4)) << "the update, and who gets the end";
  give(0, 1);
  EXPECT_FALSE(stop_of(give(1, 0)).has_value()) << "an old version";
  const std::uint64_t all = sent<protocol::Decide>(last).back().number;
  EXPECT_THAT(say(server_node(1), protocol::Pong{}), IsEmpty()) << "it has yet to be told";
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Decided{all});
  EXPECT_THAT(say(server_node(0), protocol::Pong{}), IsEmpty());
  EXPECT_THAT(sent<protocol::Decide>(say(server_node(1), protocol::Pong{})), SizeIs(2))
      << "its part is lost, and all send theirs again";
  give(0, 1, 2);
  EXPECT_FALSE(stop_of(give(1, 1)).has_value()) << "that was the first try";
  const Outputs end = give(1, 1, 2);
  ASSERT_TRUE(stop_of(end).has_value());
  EXPECT_EQ(stop_of(end)->exit_code, ExitCode::Ok);
  EXPECT_THAT(all_of<Save>(end).at(0).checkpoint.shards, SizeIs(2));
  EXPECT_THAT(sent<protocol::Finish>(end), SizeIs(3));
  EXPECT_THAT(stats().model.sha256, SizeIs(64));
}

TEST_F(CoordinatorTest, ASlowSaveHasItsTime) {
  options_.timeouts.save = seconds(120);
  make("asp", 1);
  start();
  held({{0}, 1, 0});
  step(StopRequested{ExitCode::Terminated, "SIGTERM"});
  for (int second = 0; second < 90; ++second) {
    now_ += seconds(1);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Pong{});
    ASSERT_FALSE(stop_of(step(TimerFired{TimerId::Tick})).has_value()) << second;
  }
  const Outputs end = give_the_model(1);
  EXPECT_THAT(all_of<Save>(end), SizeIs(1));
  EXPECT_EQ(stop_of(end)->exit_code, ExitCode::Terminated);
}

TEST_F(CoordinatorTest, AServerThatIsGoneIsNamedAfterItsGrace) {
  make("asp");
  start();
  step(PeerDown{server_node(1), "reset"});
  std::optional<Stop> stop;
  while (!stop && now_ < seconds(100)) {
    now_ += milliseconds(250);
    for (const NodeId node : {server_node(0), worker_node({0}), worker_node({1})}) {
      say(node, protocol::Pong{});
    }
    stop = stop_of(step(TimerFired{TimerId::Tick}));
  }
  ASSERT_TRUE(stop.has_value());
  EXPECT_EQ(stop->exit_code, ExitCode::Failed);
  EXPECT_THAT(stop->why, HasSubstr("server 1"));
  EXPECT_NEAR(to_seconds(now_), to_seconds(options_.timeouts.server), 0.6);
}

TEST_F(CoordinatorTest, AServerThatComesBackEmptyEndsTheRun) {
  make("asp");
  start();
  EXPECT_EQ(stop_of(say(server_node(1), protocol::Register{99, "s"}))->exit_code, ExitCode::Failed);
}

TEST_F(CoordinatorTest, ExitCodesOfWorkersComeThrough) {
  for (const int code : {3, 5, 1}) {
    make("asp", 1);
    start();
    step(ProcessDied{.node = worker_node({0}), .exit_code = code, .cause = "x"});
    const Outputs end = give_the_model(0);
    EXPECT_EQ(to_int(stop_of(end)->exit_code), code == 1 ? 4 : code);
    EXPECT_THAT(stop_of(end)->why, HasSubstr("worker 0: x"));
  }
}

TEST_F(CoordinatorTest, WorkersThatEndInOrderBeforeTheyJoinAreNotWaitedFor) {
  make("bsp");
  for (const std::uint32_t w : {0U, 1U}) {
    step(ProcessDied{.node = kEvaluator, .cause = "exit code 0"});
    const Outputs out = step(ProcessDied{.node = worker_node({w}), .cause = "exit code 0"});
    ASSERT_EQ(stop_of(out).has_value(), w == 1);
    if (w == 0) continue;
    EXPECT_EQ(stop_of(out)->exit_code, ExitCode::Failed);
    EXPECT_THAT(stop_of(out)->why, HasSubstr("worker 1: exit code 0"));
  }
}

TEST_F(CoordinatorTest, OnlyServersReportPushesAndOnlyTheLauncherIsBelieved) {
  make("asp");
  start();
  const PushId push{{0}, 1, 0};
  say(worker_node({0}), protocol::Held{push, 2});
  say(worker_node({1}), protocol::Held{push, 2});
  EXPECT_EQ(stats().version, 0U);
  EXPECT_THAT(say(worker_node({0}), protocol::Finish{}), IsEmpty());
}

// ---- every sample counts the same ----

// An update of m samples moves by m/M of a step, M being what its superstep was planned to have.
TEST_F(CoordinatorTest, AShortLastBatchMovesAsItsSamplesDo) {
  make("bsp", 2, 7);  // 2 + 2, then 2 + 1
  start();
  held({{0}, 1, 0});
  const auto whole = sent<protocol::Decide>(held({{1}, 2, 0})).at(0).updates.at(0);
  EXPECT_EQ(whole.lr, 0.1F);
  EXPECT_EQ(whole.weight, 4U);
  held({{0}, 1, 1});
  const auto last = sent<protocol::Decide>(held({{1}, 2, 1}, 1)).at(0).updates.at(0);
  EXPECT_EQ(last.weight, 3U);
  EXPECT_EQ(last.largest, 2U);
  EXPECT_EQ(last.lr, 0.1F) << "one process with the global batch does the same";
  EXPECT_EQ(last.share, 1.0F);
}

TEST_F(CoordinatorTest, APushAloneMovesAsItsShareOfAllBatchSizes) {
  options_.batch_sizes = {6, 2};
  make("asp", 2, 100);
  const auto leases = sent<protocol::Lease>(start());
  EXPECT_EQ(first_range(leases.at(0)).count, 6U);
  EXPECT_EQ(first_range(leases.at(1)).count, 2U);
  EXPECT_FLOAT_EQ(sent<protocol::Decide>(held({{0}, 1, 0}, 6)).at(0).updates.at(0).lr, 0.075F);
  EXPECT_FLOAT_EQ(sent<protocol::Decide>(held({{1}, 2, 0}, 2)).at(0).updates.at(0).lr, 0.025F);
}

// Three of four push and all die: once they had moved the model four times too far.
TEST_F(CoordinatorTest, NoUpdateMovesFurtherThanAWholeSuperstep) {
  make("bsp", 4, 100);
  start();
  for (std::uint32_t w = 0; w < 3; ++w) held({{w}, w + 1, 0});
  std::vector<protocol::Decide> decides;
  const auto note = [&](const Outputs& outputs) {
    for (const auto& decide : sent<protocol::Decide>(outputs)) decides.push_back(decide);
  };
  for (std::uint32_t w = 0; w < 4; ++w) note(step(PeerDown{worker_node({w}), "reset"}));
  for (int i = 0; i < 60; ++i) {
    now_ += seconds(1);
    for (const std::uint32_t s : {0U, 1U}) say(server_node(s), protocol::Pong{});
    note(step(TimerFired{TimerId::Tick}));
  }
  int updates = 0;
  for (const auto& decide : decides) {
    for (const auto& update : decide.updates) {
      ++updates;
      EXPECT_FLOAT_EQ(update.lr, 0.075F);
    }
  }
  EXPECT_GT(updates, 0);
}

// Under BSP a superstep is a list of batches, whoever computes them: a death that is repaired
// changes nothing of what is added up.
TEST_F(CoordinatorTest, ADeathThatIsRepairedChangesNoSuperstep) {
  for (const bool dies : {false, true}) {
    make("bsp", 3, 18);
    const auto leases = sent<protocol::Lease>(start());
    ASSERT_THAT(leases, SizeIs(3));
    held({{0}, 1, 0});
    if (dies) {
      const auto stand_in = sent<protocol::Lease>(step(PeerDown{worker_node({1}), "reset"}));
      ASSERT_THAT(stand_in, SizeIs(1)) << "worker 0 computes the batch of worker 1";
      EXPECT_EQ(stand_in[0].round.step, 1U);
      EXPECT_EQ(stand_in[0].samples, (protocol::SampleStream{2, {{2, 2}}}));
      held({{0}, 1, 1});
    } else {
      held({{1}, 2, 0});
    }
    const auto update = sent<protocol::Decide>(held({{2}, 3, 0})).at(0).updates.at(0);
    EXPECT_EQ(update.weight, 6U);
    EXPECT_EQ(update.lr, 0.1F);
    EXPECT_THAT(update.pushes,
                dies ? ElementsAre(PushId{{0}, 1, 0}, PushId{{0}, 1, 1}, PushId{{2}, 3, 0})
                     : ElementsAre(PushId{{0}, 1, 0}, PushId{{1}, 2, 0}, PushId{{2}, 3, 0}));
  }
  // Given up, its batch is not in the list any more.
  now_ += seconds(25);
  for (const NodeId node :
       {server_node(0), server_node(1), worker_node({0}), worker_node({2}), kEvaluator}) {
    say(node, protocol::Pong{});
  }
  step(TimerFired{TimerId::Tick});
  held({{0}, 1, 2});
  const auto update = sent<protocol::Decide>(held({{2}, 3, 1})).at(0).updates.at(0);
  EXPECT_THAT(update.pushes, SizeIs(2));
}

// ---- one fault does not ruin a run ----

TEST_F(CoordinatorTest, ABatchThatFailsOnTwoWorkersIsSkipped) {
  make("bsp", 2, 8);
  start();
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .problem = "one sample is too few"});
  held({{0}, 1, 0}, 0);
  const auto first = held({{1}, 2, 0});
  const auto update = sent<protocol::Decide>(first).at(0).updates.at(0);
  EXPECT_EQ(update.weight, 2U);
  EXPECT_EQ(update.lr, 0.05F);
  const auto leases = sent<protocol::Lease>(first);
  EXPECT_EQ(first_range(leases.at(0)).begin, 4U) << "worker 0 does not get it again";
  EXPECT_EQ(first_range(leases.at(1)).begin, 0U);
  say(worker_node({1}), protocol::Progress{.incarnation = 2, .problem = "too few here, too"});
  held({{1}, 2, 1}, 0);
  held({{0}, 1, 1});
  ASSERT_THAT(stats().skipped, SizeIs(1));
  EXPECT_EQ(stats().skipped[0], (Skipped{0, 2, {1}, 1, "too few here, too"}));
  EXPECT_EQ(stats().phase, Phase::Training);
  held({{0}, 1, 2});
  EXPECT_EQ(stats().phase, Phase::Finishing) << "the other samples are applied";
  EXPECT_EQ(stats().samples.applied, 6U);
}

TEST_F(CoordinatorTest, IfNoGradientComesTheRunEndsWithTheFirstReason) {
  make("asp", 1, 100'000);
  start();
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .problem = "the loss is nan"});
  Outputs outputs;
  Step step_number = 0;
  while (stats().phase == Phase::Training && step_number < 100) held({{0}, 1, step_number++}, 0);
  EXPECT_EQ(stats().phase, Phase::Finishing);
  EXPECT_LT(step_number, 20U);
  outputs = give_the_model(stats().version);
  EXPECT_EQ(stop_of(outputs)->exit_code, ExitCode::Failed);
  EXPECT_THAT(stop_of(outputs)->why, HasSubstr("the loss is nan"));
  EXPECT_EQ(all_of<Save>(outputs).at(0).when, Save::When::Stopped);
}

TEST_F(CoordinatorTest, AWorkerThatCannotReadWhatItIsSentEndsTheRunTheSecondTime) {
  make("asp");
  start();
  const PeerDown down{worker_node({1}), "a message that is too long", true};
  EXPECT_EQ(stats().phase, Phase::Training);
  step(down);
  EXPECT_EQ(stats().phase, Phase::Training);
  join(1, 101, 2);
  say(worker_node({1}), protocol::Ready{3});
  step(down);
  EXPECT_EQ(stats().phase, Phase::Finishing);
}

// ---- what was trained is kept ----

TEST_F(CoordinatorTest, HoweverTheRunEndsTheModelIsSavedFirst) {
  const std::vector<Input> ends = {StopRequested{ExitCode::Interrupted, "Ctrl+C"},
                                   StopRequested{ExitCode::Terminated, "SIGTERM"},
                                   ProcessDied{.node = worker_node({0}), .signal = 9}};
  for (const Input& end : ends) {
    make("asp", 1);
    start();
    held({{0}, 1, 0});
    EXPECT_FALSE(stop_of(step(end)).has_value()) << "not before it is saved";
    const Outputs last = give_the_model(1);
    ASSERT_THAT(all_of<Save>(last), SizeIs(1));
    EXPECT_EQ(all_of<Save>(last)[0].when, Save::When::Stopped);
    EXPECT_NE(stop_of(last)->exit_code, ExitCode::Ok);
    EXPECT_EQ(stats().model.saved, 1U);
  }
}

TEST_F(CoordinatorTest, ASecondStopStillWaitsForTheModel) {
  make("asp", 1);
  start();
  EXPECT_FALSE(stop_of(step(StopRequested{ExitCode::Interrupted, "Ctrl+C"})).has_value());
  EXPECT_FALSE(
      stop_of(step(StopRequested{ExitCode::Terminated, "the launcher has ended"})).has_value());
  const Outputs end = step(StopRequested{ExitCode::Interrupted, "Ctrl+C"});
  EXPECT_TRUE(stop_of(end).has_value()) << "but the user may be in a hurry";
  EXPECT_THAT(receivers<protocol::Finish>(end), Contains(worker_node({0})))
      << "on whatever machine";
}

// All samples are trained: the model is as good as ever, but nobody waits for the evaluator.
TEST_F(CoordinatorTest, AStopWhileTheCompleteModelIsSavedEndsTheRunAfterwards) {
  options_.evaluation.enabled = true;
  make("asp", 1, 2);
  evaluator_in();
  start();
  held({{0}, 1, 0});
  ASSERT_EQ(stats().phase, Phase::Finishing);
  EXPECT_FALSE(stop_of(step(StopRequested{ExitCode::Interrupted, "Ctrl+C"})).has_value());
  const Outputs last = give_the_model(stats().version);
  EXPECT_EQ(all_of<Save>(last).at(0).when, Save::When::Complete);
  ASSERT_TRUE(stop_of(last).has_value());
  EXPECT_EQ(stop_of(last)->exit_code, ExitCode::Interrupted);
}

// A slow evaluator is waited for, and measures the version that was saved.
TEST_F(CoordinatorTest, TheLastEvaluationIsOfTheSavedModelHoweverLongItTakes) {
  options_.evaluation.enabled = true;
  options_.evaluation.every_samples = 2;
  make("asp", 1, 6);
  evaluator_in();
  start();
  held({{0}, 1, 0});
  held({{0}, 1, 1});
  held({{0}, 1, 2});
  const Outputs last = give_the_model(3);
  EXPECT_THAT(all_of<Save>(last), SizeIs(1)) << "saved before it is measured";
  const protocol::Evaluate question = sent<protocol::Evaluate>(last).at(0);
  EXPECT_EQ(question.version, 3U);
  EXPECT_TRUE(question.skip_older);
  for (int i = 0; i < 600; ++i) {
    now_ += seconds(1);
    for (const NodeId node : {server_node(0), server_node(1), kEvaluator})
      say(node, protocol::Pong{});
    EXPECT_FALSE(stop_of(step(TimerFired{TimerId::Tick})).has_value());
  }
  const Outputs end = say(kEvaluator, protocol::Evaluated{question.number, 3, 0.5, 1});
  EXPECT_EQ(stop_of(end)->exit_code, ExitCode::Ok);
  EXPECT_EQ(stats().evaluations.back().version, stats().model.saved);
}

TEST_F(CoordinatorTest, WithoutAServerTheLastEvaluationIsLeftOut) {
  options_.evaluation.enabled = true;
  make("asp", 1, 2);
  evaluator_in();
  start();
  held({{0}, 1, 0});
  give_the_model(1);
  step(PeerDown{server_node(0), "reset"});
  std::optional<Stop> stop;
  for (Duration waited{}; !stop && waited <= 2 * options_.timeouts.server; waited += seconds(1)) {
    now_ += seconds(1);
    say(kEvaluator, protocol::Pong{});
    stop = stop_of(step(TimerFired{TimerId::Tick}));
  }
  ASSERT_TRUE(stop.has_value());
  EXPECT_EQ(stop->exit_code, ExitCode::Ok) << "the model is saved";
}

// ---- checkpoints ----

// The state is that after the update; meanwhile the run goes on.
TEST_F(CoordinatorTest, ACheckpointIsTakenWhileTrainingGoesOn) {
  options_.checkpoints.every_samples = 4;
  make("asp", 2, 100);
  start();
  EXPECT_THAT(held({{0}, 1, 0}), Not(IsEmpty()));
  const auto decided = sent<protocol::Decide>(held({{1}, 2, 0}));
  EXPECT_THAT(decided.at(0).recipients, Contains(protocol::Recipient{kCoordinator, 0, 1}));
  held({{0}, 1, 1});
  held({{1}, 2, 1});
  give(0, 2);
  const auto saved = all_of<Save>(give(1, 2));
  ASSERT_THAT(saved, SizeIs(1));
  const Checkpoint& checkpoint = saved[0].checkpoint;
  EXPECT_EQ(saved[0].when, Save::When::Running);
  EXPECT_EQ(checkpoint.samples, 4U);
  EXPECT_THAT(checkpoint.settled, ElementsAre(protocol::Range{0, 4}));
  EXPECT_EQ(stats().samples.applied, 8U);
  EXPECT_THAT(sent<protocol::Decide>(held({{0}, 1, 2})).at(0).recipients, SizeIs(1))
      << "not another one while that is written";
  step(Saved{});
  EXPECT_EQ(stats().checkpoints.written, 1U);
  EXPECT_THAT(sent<protocol::Decide>(held({{1}, 2, 2})).at(0).recipients, SizeIs(2));
}

TEST_F(CoordinatorTest, TrainingGoesOnIfACheckpointCannotBeWritten) {
  options_.checkpoints.every_samples = 2;
  make("asp", 1, 100);
  start();
  held({{0}, 1, 0});
  ASSERT_THAT(all_of<Save>(give_the_model(1)), SizeIs(1));
  step(Saved{"no space"});
  EXPECT_EQ(stats().checkpoints.written, 0U);
  EXPECT_EQ(stats().checkpoints.problem, "no space");
  EXPECT_THAT(sent<protocol::Decide>(held({{0}, 1, 1})).at(0).recipients, SizeIs(2))
      << "the next one";
  EXPECT_EQ(stats().checkpoints.problem, "");
}

TEST_F(CoordinatorTest, ACheckpointIsTakenAtOnceIfSomebodyWaitsForIt) {
  make("asp", 1, 100);
  start();
  const auto decided = sent<protocol::Decide>(step(SaveNow{}));
  ASSERT_THAT(decided, SizeIs(2));
  EXPECT_THAT(decided[0].recipients, ElementsAre(protocol::Recipient{kCoordinator, 0, 1}));
  EXPECT_THAT(step(SaveNow{}), IsEmpty()) << "it is on its way";
}

// With another number of workers, from a checkpoint in which a batch in the middle was under way.
TEST_F(CoordinatorTest, ARunGoesOnFromACheckpoint) {
  auto checkpoint = std::make_shared<Checkpoint>();
  checkpoint->shards = {
      {10, payload_of({0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19})}};
  checkpoint->tensors = {{"w", {10}}};
  checkpoint->optimizer_configs = {to_protocol({.momentum = 0.9})};
  checkpoint->dataset_size = 100;
  checkpoint->version = 7;
  checkpoint->samples = 6;
  checkpoint->settled = {{0, 4}, {6, 2}};
  options_.optimizer.momentum = 0.9;
  options_.history.resume = checkpoint;
  make("bsp", 1, 12);
  servers_in();
  const Outputs outputs = join(0);
  EXPECT_FALSE(sent<protocol::Welcome>(outputs).at(0).initialise);
  std::vector<float> second;
  for (const Output& output : outputs) {
    const auto* send = std::get_if<Send>(&output);
    if (send == nullptr || !std::holds_alternative<protocol::Initialise>(send->message)) continue;
    EXPECT_EQ(std::get<protocol::Initialise>(send->message).version, 7U);
    second.assign(floats(send->payload).begin(), floats(send->payload).end());
  }
  EXPECT_THAT(second, ElementsAre(5, 6, 7, 8, 9, 15, 16, 17, 18, 19)) << "and the velocity";
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  const auto first = sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1}));
  EXPECT_EQ(first_range(first.at(0)).begin, 4U);
  EXPECT_EQ(first_range(sent<protocol::Lease>(held({{0}, 1, 0})).at(0)).begin, 8U);
  EXPECT_EQ(stats().version, 8U);
  EXPECT_EQ(stats().samples.applied, 8U);
}

TEST_F(CoordinatorTest, ANewCoordinatorDoesNotTrainOnServersThatLostWhatTheyHadSaid) {
  options_.history.term = 1;
  make("bsp", 1);
  const protocol::Grant grant{{worker_node({0}), 5, 0}};
  for (std::uint32_t s = 0; s < 2; ++s) {
    step(PeerUp{server_node(s)});
    say(server_node(s), protocol::Register{10 + s, "s", 1, 0, {}, {grant}});
  }
  protocol::Join join = joining(7, 2);
  join.in_flight = {5, {{{.batch = 2}, 0}}, {0, {{0, 2}}}};
  EXPECT_EQ(sent<protocol::Welcome>(say(worker_node({0}), join)).at(0).incarnation, 5U)
      << "adopted";
  for (std::uint32_t s = 0; s < 2; ++s) {
    say(server_node(s), protocol::Register{20 + s, "s"});
    say(server_node(s), protocol::Initialised{});
  }
  EXPECT_EQ(stats().phase, Phase::Starting);
}

TEST_F(CoordinatorTest, ACheckpointOfAnotherModelIsRefused) {
  auto checkpoint = std::make_shared<Checkpoint>();
  checkpoint->tensors = {{"v", {10}}};
  checkpoint->dataset_size = 100;
  options_.history.resume = checkpoint;
  make("bsp", 1, 12);
  servers_in();
  EXPECT_THAT(sent<protocol::Expelled>(join(0)).at(0).why, HasSubstr("no 'w'"));
}

// ---- local steps ----

TEST_F(CoordinatorTest, ACountedRoundIsOneLeaseOfSeveralSteps) {
  options_.local_steps = 3;
  options_.outer.lr = 0.5;
  make("bsp", 2, 100);
  const auto leases = sent<protocol::Lease>(start());
  ASSERT_THAT(leases, SizeIs(2));
  EXPECT_EQ(first_range(leases[1]).begin, 6U);
  EXPECT_EQ(first_range(leases[1]).count, 6U);
  EXPECT_EQ(leases[1].round.length, 3U);
  EXPECT_EQ(leases[1].round.lr, 0.1F);
  held({{0}, 1, 0}, 6);
  const auto update = sent<protocol::Decide>(held({{1}, 2, 0}, 6)).at(0).updates.at(0);
  EXPECT_EQ(update.weight, 4U) << "a batch of each";
  EXPECT_EQ(update.lr, 0.5F);
  EXPECT_EQ(update.share, 1);
  EXPECT_EQ(stats().samples.applied, 12U);
  EXPECT_EQ(stats().workers[0].steps, 3U);
}

TEST_F(CoordinatorTest, WhatFailsDuringLocalStepsIsForOthers) {
  options_.local_steps = 3;
  make("asp", 2, 12);
  start();
  const protocol::Held nothing{{{0}, 1, 0}, 0, 0, 0, 6};
  say(server_node(0), nothing);
  say(server_node(1), nothing);
  EXPECT_EQ(coordinator_->training()->ledger().leased_count(), 6U);
  const auto again = sent<protocol::Lease>(held({{1}, 2, 0}, 6));
  ASSERT_THAT(again, SizeIs(1));
  EXPECT_THAT(again[0].samples.ranges,
              ElementsAre(protocol::Range{0, 2}, protocol::Range{2, 2}, protocol::Range{4, 2}));
  held({{1}, 2, 1}, 6);
  EXPECT_EQ(stats().samples.applied, 12U);
  EXPECT_EQ(coordinator_->training()->ledger().leased_count(), 0U);
}

// Whoever makes larger steps does not get more say for it: a change weighs as one batch.
TEST_F(CoordinatorTest, AChangeWeighsAsMuchAsOneBatchOfItsWorker) {
  options_.local_steps = 3;
  options_.batch_sizes = {2, 6};
  make("bsp", 2, 100);
  const auto leases = sent<protocol::Lease>(start());
  ASSERT_THAT(leases, SizeIs(2));
  EXPECT_EQ(first_range(leases[1]).count, 18U);
  held({{0}, 1, 0}, 6);
  const auto update = sent<protocol::Decide>(held({{1}, 2, 0}, 18)).at(0).updates.at(0);
  EXPECT_EQ(update.weight, 8U);
  EXPECT_EQ(update.largest, 6U);
  EXPECT_EQ(stats().samples.applied, 24U);
}

TEST_F(CoordinatorTest, InTheBackgroundTheNextRoundIsLeasedAtOnceAndComesBackWithADeadWorker) {
  options_.local_steps = 2;
  options_.background = true;
  make("asp", 2, 100);
  const auto leases = sent<protocol::Lease>(start());
  ASSERT_THAT(leases, SizeIs(4));
  EXPECT_EQ(coordinator_->training()->ledger().leased_count(), 16U);
  EXPECT_EQ(leases[3].round.step, 1U);
  EXPECT_EQ(leases[3].round.merge_after, 1U);
  step(PeerDown{worker_node({1}), "reset"});
  EXPECT_EQ(coordinator_->training()->ledger().leased_count(), 8U);
}

TEST_F(CoordinatorTest, UnderElasticBspWorkersGetSamplesUntilTheyAreFlushed) {
  options_.workers = 1;
  options_.servers = 2;
  options_.samples = 100;
  options_.batch_size = 2;
  options_.local_steps = 4;
  coordinator_.emplace(options_, *sync::make_policy("elastic_bsp", 4));
  step(Started{});
  EXPECT_EQ(sent<protocol::Lease>(start()).at(0).round.length, 0U);
  std::uint64_t steps = 0;
  bool is_flushed = false;
  while (!is_flushed && steps < 10) {
    now_ += seconds(1);
    ++steps;
    const Outputs outputs =
        say(worker_node({0}), protocol::Progress{.incarnation = 1,
                                                 .compute_nanoseconds = 1'000'000'000,
                                                 .local_steps = steps,
                                                 .samples = 2 * steps});
    is_flushed = !sent<protocol::Flush>(outputs).empty();
  }
  EXPECT_EQ(steps, 3U) << "one step ahead";
  held({{0}, 1, 0}, 8);
  EXPECT_EQ(stats().samples.applied, 8U);
  EXPECT_EQ(stats().version, 1U);
}

TEST_F(CoordinatorTest, WithoutABudgetOneEpochFollowsTheOther) {
  options_.local_steps = 2;
  make("bsp", 2, 0);
  const auto leases = sent<protocol::Lease>(start());  // the data set has 100 samples
  ASSERT_THAT(leases, SizeIs(2));
  EXPECT_TRUE(leases[1].more);
  std::vector<protocol::Lease> last;
  for (Step step = 0; step < 13; ++step) {
    const bool is_last = step == 12;  // one worker has 4 samples left
    EXPECT_EQ(is_last && last.back().more, false);
    const Outputs first = held({{0}, 1, step}, 4);
    last = sent<protocol::Lease>(is_last ? first : held({{1}, 2, step}, 4));
  }
  EXPECT_EQ(stats().samples.applied, 100U);
  EXPECT_EQ(stats().phase, Phase::Training);
  ASSERT_THAT(last, SizeIs(2)) << "both begin the next epoch, from the same version";
  EXPECT_EQ(std::min(first_range(last[0]).begin, first_range(last[1]).begin), 100U);
}

TEST_F(CoordinatorTest, WhoReadsAheadHasMoreSamples) {
  options_.local_steps = 2;
  make("bsp", 1, 100);
  servers_in();
  step(PeerUp{worker_node({0})});
  protocol::Join join = joining(7, 1);
  join.reads_ahead = 5;
  say(worker_node({0}), join);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  const auto lease = sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})).at(0);
  EXPECT_EQ(end_of(lease.samples), 8U) << "3 for the round and 5 ahead, in whole batches";
  EXPECT_EQ(lease.round.length, 2U);
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .local_steps = 1, .samples = 2});
  step(PeerDown{worker_node({0}), "reset"});
  EXPECT_EQ(stats().samples.again.worker, 4U)
      << "what it has trained, and the batch that it was in";
}

TEST_F(CoordinatorTest, AutoChoosesByWhatPushingTakes) {
  for (const std::int64_t exchange : {1, 300}) {  // ms
    now_ = Time{};
    options_.local_steps = 0;
    options_.background = true;
    options_.tuning.policy_for = [](std::uint64_t steps) {
      return *sync::make_policy("bsp", steps);
    };
    make("bsp", 2, 100'000);
    start();
    for (Step s = 0; s < 2; ++s) {
      now_ += milliseconds(100 + exchange);
      for (std::uint32_t w = 0; w < 2; ++w) {
        say(worker_node({w}),
            protocol::Progress{
                .incarnation = w + 1, .step = s, .compute_nanoseconds = 100'000'000});
        held({{w}, w + 1, s});
      }
    }
    EXPECT_EQ(stats().local_steps, exchange == 1 ? 1U : 7U);
    EXPECT_EQ(stats().phase, exchange == 1 ? Phase::Training : Phase::Starting)
        << "else all join anew";
    EXPECT_EQ(stats().samples.applied, 0U);
  }
}

TEST_F(CoordinatorTest, AutoSaysWhenTheNetworkIsTheLimit) {
  options_.local_steps = 0;
  options_.background = true;
  options_.tuning.policy_for = [](std::uint64_t steps) { return *sync::make_policy("bsp", steps); };
  make("bsp", 2, 2000);
  start();
  for (Step s = 0; s < 2; ++s) {
    now_ += milliseconds(400);
    for (std::uint32_t w = 0; w < 2; ++w) {
      say(worker_node({w}),
          protocol::Progress{.incarnation = w + 1, .step = s, .compute_nanoseconds = 100'000'000});
      held({{w}, w + 1, s});
    }
  }
  EXPECT_EQ(stats().local_steps, 3U) << "2,000 samples, 150 merges, 4 samples a step of all";
  EXPECT_THAT(stats().local_steps_reason, HasSubstr("the network is the limit"));
}

// ---- scripts, which make their own steps ----

TEST_F(CoordinatorTest, GivesTheSavedOptimizerOnlyToWorkersWithoutOne) {
  options_.local_steps = 2;
  options_.history.saved_optimizer = payload_of({1});
  make("bsp");
  servers_in();
  protocol::Join survivor = joining(1, 2);
  survivor.has_trained = true;
  step(PeerUp{worker_node({0})});
  EXPECT_THAT(sent<protocol::OptimizerState>(say(worker_node({0}), survivor)), IsEmpty());
  EXPECT_THAT(sent<protocol::OptimizerState>(join(1, 2, 2)), SizeIs(1));
}

TEST_F(CoordinatorTest, OnlyTheWorkerThatWasAskedGivesTheStateOfTheOptimizer) {
  options_.local_steps = 2;
  make("asp", 2, 100);
  start();
  EXPECT_THAT(receivers<protocol::FetchOptimizer>(step(SaveNow{})), ElementsAre(worker_node({0})));
  const Step number = 1;
  give(0, 0, number);
  give(1, 0, number);
  const auto offer = [&](std::uint32_t w, const Payload& state) {
    return all_of<Save>(
        step(from(worker_node({w}), protocol::OptimizerState{w + 1, number}, state)));
  };
  EXPECT_THAT(offer(1, payload_of({666})), IsEmpty());
  const Payload honest = payload_of({1});
  EXPECT_EQ(offer(0, honest).at(0).checkpoint.optimizer, honest);
}

// The step that a flushed worker has begun cannot end before its loader has read ahead.
TEST_F(CoordinatorTest, AFlushedWorkerStillGetsWhatItReadsAhead) {
  options_.local_steps = 100;
  options_.workers = 1;
  options_.servers = 2;
  coordinator_.emplace(options_, *sync::make_policy("elastic_bsp", 100));
  step(Started{});
  servers_in();
  protocol::Join join = joining(7, 1);
  join.reads_ahead = 5;
  say(worker_node({0}), join);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  std::uint64_t end =
      end_of(sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})).back().samples);
  const auto report = [&](std::uint64_t used) {
    const protocol::Progress progress{.incarnation = 1, .local_steps = used, .samples = used};
    const Outputs outputs = say(worker_node({0}), progress);
    for (const auto& lease : sent<protocol::Lease>(outputs)) end = end_of(lease.samples);
    return outputs;
  };
  report(1);
  EXPECT_THAT(sent<protocol::Flush>(step(StopRequested{ExitCode::Interrupted})), SizeIs(1));
  const std::uint64_t used = end - 5;
  EXPECT_THAT(sent<protocol::Flush>(report(used)), SizeIs(1)) << "it may have missed the first one";
  EXPECT_EQ(end, used + 1 + 5);
}

TEST_F(CoordinatorTest, AScriptsOptimizerBecomesThatOfTheServers) {
  make("bsp", 1, 100);
  servers_in();
  step(PeerUp{worker_node({0})});
  protocol::Join join = joining(7, 1);
  join.optimizer_configs = {to_protocol({.momentum = 0.9}), to_protocol({.name = "adamw"})};
  join.reads_ahead = 5;
  const auto configured = sent<protocol::Configure>(say(worker_node({0}), join));
  ASSERT_THAT(configured, SizeIs(2));
  EXPECT_EQ(configured[0].optimizer_configs, join.optimizer_configs);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  const auto lease = sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})).at(0);
  EXPECT_EQ(lease.round.length, 1U);
  EXPECT_EQ(end_of(lease.samples), 6U) << "1 batch to be trained, and 5 samples read ahead";
  const auto decided = sent<protocol::Decide>(held({{0}, 1, 0}));
  EXPECT_EQ(decided.at(0).updates.at(0).lr, static_cast<float>(options_.lr));
  EXPECT_EQ(stats().samples.applied, 2U);
  join.optimizer_configs = {{.name = "lion"}};
  join.attempt = 2;
  EXPECT_THAT(sent<protocol::Expelled>(say(worker_node({0}), join)).at(0).why, HasSubstr("lion"));
}

TEST_F(CoordinatorTest, AScriptMaySayHowItWantsToTrain) {
  options_.tuning.first_guess = 8;
  options_.local_steps = 0;
  options_.samples = 100;
  options_.tuning.policy_for = [](std::uint64_t steps) {
    return *sync::make_policy("elastic_bsp", steps);
  };
  make("elastic_bsp", 2, 100);
  servers_in();
  for (std::uint32_t w = 0; w < 2; ++w) step(PeerUp{worker_node({w})});
  protocol::Join join = joining(7, 1);
  join.policy = "bps";
  EXPECT_THAT(sent<protocol::Expelled>(say(worker_node({0}), join)).at(0).why, HasSubstr("bps"));
  join.policy = "bsp";
  join.local_steps = 1;
  const auto configured = sent<protocol::Configure>(say(worker_node({0}), join));
  ASSERT_THAT(configured, SizeIs(2));
  EXPECT_EQ(configured[0].optimizer_configs, std::vector{to_protocol(options_.optimizer)})
      << "not the outer one";
  EXPECT_EQ(stats().policy, "bsp");
  EXPECT_EQ(stats().local_steps, 1U);
  join.local_steps = 16;
  EXPECT_THAT(sent<protocol::Expelled>(say(worker_node({1}), join)).at(0).why,
              HasSubstr("other local steps"));
}

// Of a second, workers wait for the network for as long as the test says.
TEST_F(CoordinatorTest, AutoFollowsTheNetworkWhileTraining) {
  options_.tuning.first_guess = 8;
  options_.local_steps = 0;
  options_.tuning.policy_for = [](std::uint64_t steps) {
    return *sync::make_policy("elastic_bsp", steps);
  };
  make("elastic_bsp", 1, 1'000'000);
  start();
  EXPECT_EQ(stats().local_steps, 8U);
  std::uint64_t used = 0;
  std::uint64_t made = 0;
  Step round = 0;
  const auto train = [&](std::uint64_t steps, std::int64_t waiting) {
    for (std::uint64_t step = 0; step < steps; ++step) {
      now_ += seconds(1);
      const Outputs outputs = say(
          worker_node({0}),
          protocol::Progress{
              .incarnation = 1,
              .step = round,
              .compute_nanoseconds = static_cast<std::uint64_t>(1000 - waiting % 1000) * 1'000'000,
              .local_steps = ++made,
              .samples = used += 2,
              .waited_nanoseconds = static_cast<std::uint64_t>(waiting) * 1'000'000});
      const bool is_flushed = !sent<protocol::Flush>(outputs).empty();
      if (is_flushed) held({{0}, 1, round++}, 2 * std::exchange(made, 0));
    }
  };
  train(1, 60'000);
  train(63, 20);
  EXPECT_EQ(stats().local_steps, 8U) << "before its first step the worker waited for the run";
  train(200, 100);
  const std::uint64_t slow = stats().local_steps;
  EXPECT_GT(slow, 11U);
  EXPECT_THAT(stats().local_steps_reason, HasSubstr("waited 10.0 % of the time"));
  train(2000, 0);
  EXPECT_LT(stats().local_steps, slow);
}

TEST_F(CoordinatorTest, TheEndOfAnEpochIsLoggedWithItsCounts) {
  make("asp", 1, 200);  // the data set has 100 samples
  start();
  std::vector<std::string> lines;
  for (Step step = 0; step < 50; ++step) {
    for (const Log& line : all_of<Log>(held({{0}, 1, step}))) lines.push_back(line.text);
  }
  EXPECT_THAT(lines, Contains(HasSubstr("epoch 1 is over: 100 samples trained once, 0 again")));
}

TEST_F(CoordinatorTest, AWorkerThatIsGoneIsOutOfTheMetrics) {
  make("asp");
  start();
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .loss = 1});
  say(worker_node({1}), protocol::Progress{.incarnation = 2, .loss = 5});
  EXPECT_DOUBLE_EQ(stats().train_loss, 3);
  step(PeerDown{worker_node({1}), "reset"});
  EXPECT_EQ(stats().workers[1].state, WorkerStats::State::Out);
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .step = 1, .loss = 1});
  EXPECT_DOUBLE_EQ(stats().train_loss, 1);
}

}  // namespace coordinator_test
}  // namespace paceline::core
