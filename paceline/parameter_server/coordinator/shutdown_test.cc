#include <cmath>

#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using ShutdownTest = CoordinatorTest;

TEST_F(ShutdownTest, EndsWithTheParametersOfTheLastVersionOnAllShards) {
  make("asp", 1, 2);
  start();
  const core::Outputs last = held({{0}, 1, 0});
  EXPECT_EQ(stats().phase, core::Phase::Finishing);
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
  const core::Outputs end = give(1, 1, 2);
  ASSERT_TRUE(stop_of(end).has_value());
  EXPECT_EQ(stop_of(end)->exit_code, ExitCode::Ok);
  EXPECT_THAT(all_of<core::Save>(end).at(0).checkpoint.shards, SizeIs(2));
  EXPECT_THAT(sent<protocol::Finish>(end), SizeIs(3));
  EXPECT_THAT(stats().model.sha256, SizeIs(64));
}

TEST_F(ShutdownTest, AModelThatIsNotFiniteFailsTheRunAndIsNotSaved) {
  make("asp", 1, 2);
  start();
  held({{0}, 1, 0});
  give(0, 1);
  const core::Outputs end =
      step(from(server_node(1), protocol::ShardState{1, 1}, payload_of({1, 2, 3, 4, NAN})));
  EXPECT_EQ(stop_of(end).value().exit_code, ExitCode::Failed);
  EXPECT_THAT(all_of<core::Save>(end), IsEmpty());
}

TEST_F(ShutdownTest, ASlowSaveHasItsTime) {
  options_.timeouts.save = seconds(120);
  make("asp", 1);
  start();
  held({{0}, 1, 0});
  step(core::StopRequested{ExitCode::Terminated, "SIGTERM"});
  for (int second = 0; second < 90; ++second) {
    now_ += seconds(1);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Pong{});
    ASSERT_FALSE(stop_of(step(core::TimerFired{core::TimerId::Tick})).has_value()) << second;
  }
  const core::Outputs end = give_the_model(1);
  EXPECT_THAT(all_of<core::Save>(end), SizeIs(1));
  EXPECT_EQ(stop_of(end)->exit_code, ExitCode::Terminated);
}

TEST_F(ShutdownTest, HoweverTheRunEndsTheModelIsSavedFirst) {
  const std::vector<core::Input> ends = {core::StopRequested{ExitCode::Interrupted, "Ctrl+C"},
                                         core::StopRequested{ExitCode::Terminated, "SIGTERM"},
                                         core::ProcessDied{.node = worker_node({0}), .signal = 9}};
  for (const core::Input& end : ends) {
    make("asp", 1);
    start();
    held({{0}, 1, 0});
    EXPECT_FALSE(stop_of(step(end)).has_value()) << "not before it is saved";
    const core::Outputs last = give_the_model(1);
    ASSERT_THAT(all_of<core::Save>(last), SizeIs(1));
    EXPECT_EQ(all_of<core::Save>(last)[0].when, core::Save::When::Stopped);
    EXPECT_NE(stop_of(last)->exit_code, ExitCode::Ok);
    EXPECT_EQ(stats().model.saved, 1U);
  }
}

TEST_F(ShutdownTest, ASecondStopStillWaitsForTheModel) {
  make("asp", 1);
  start();
  EXPECT_FALSE(stop_of(step(core::StopRequested{ExitCode::Interrupted, "Ctrl+C"})).has_value());
  EXPECT_FALSE(
      stop_of(step(core::StopRequested{ExitCode::Terminated, "the agent has ended"})).has_value());
  const core::Outputs end = step(core::StopRequested{ExitCode::Interrupted, "Ctrl+C"});
  EXPECT_TRUE(stop_of(end).has_value()) << "but the user may be in a hurry";
  EXPECT_THAT(receivers<protocol::Finish>(end), Contains(worker_node({0})))
      << "on whatever machine";
}

// All samples are trained: the model is as good as ever, but nobody waits for the evaluator.
TEST_F(ShutdownTest, AStopWhileTheCompleteModelIsSavedEndsTheRunAfterwards) {
  options_.evaluation.enabled = true;
  make("asp", 1, 2);
  evaluator_in();
  start();
  held({{0}, 1, 0});
  ASSERT_EQ(stats().phase, core::Phase::Finishing);
  EXPECT_FALSE(stop_of(step(core::StopRequested{ExitCode::Interrupted, "Ctrl+C"})).has_value());
  const core::Outputs last = give_the_model(stats().version);
  EXPECT_EQ(all_of<core::Save>(last).at(0).when, core::Save::When::Complete);
  ASSERT_TRUE(stop_of(last).has_value());
  EXPECT_EQ(stop_of(last)->exit_code, ExitCode::Interrupted);
}

// A slow evaluator is waited for, and measures the version that was saved.
TEST_F(ShutdownTest, TheLastEvaluationIsOfTheSavedModelHoweverLongItTakes) {
  options_.evaluation.enabled = true;
  options_.evaluation.every_samples = 2;
  make("asp", 1, 6);
  evaluator_in();
  start();
  held({{0}, 1, 0});
  held({{0}, 1, 1});
  held({{0}, 1, 2});
  const core::Outputs last = give_the_model(3);
  EXPECT_THAT(all_of<core::Save>(last), SizeIs(1)) << "saved before it is measured";
  const protocol::Evaluate question = sent<protocol::Evaluate>(last).at(0);
  EXPECT_EQ(question.version, 3U);
  EXPECT_TRUE(question.skip_older);
  for (int i = 0; i < 600; ++i) {
    now_ += seconds(1);
    for (const NodeId node : {server_node(0), server_node(1), kEvaluator})
      say(node, protocol::Pong{});
    EXPECT_FALSE(stop_of(step(core::TimerFired{core::TimerId::Tick})).has_value());
  }
  const core::Outputs end = say(kEvaluator, protocol::Evaluated{question.number, 3, 0.5, 1});
  EXPECT_EQ(stop_of(end)->exit_code, ExitCode::Ok);
  EXPECT_EQ(stats().evaluations.back().version, stats().model.saved);
}

TEST_F(ShutdownTest, WithoutAServerTheLastEvaluationIsLeftOut) {
  options_.evaluation.enabled = true;
  make("asp", 1, 2);
  evaluator_in();
  start();
  held({{0}, 1, 0});
  give_the_model(1);
  step(core::PeerDown{server_node(0), "reset"});
  std::optional<core::Stop> stop;
  for (Duration waited{}; !stop && waited <= 2 * options_.timeouts.server; waited += seconds(1)) {
    now_ += seconds(1);
    say(kEvaluator, protocol::Pong{});
    stop = stop_of(step(core::TimerFired{core::TimerId::Tick}));
  }
  ASSERT_TRUE(stop.has_value());
  EXPECT_EQ(stop->exit_code, ExitCode::Ok) << "the model is saved";
}

}  // namespace paceline::parameter_server::coordinator_test
