#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using TrainingTest = CoordinatorTest;

TEST_F(TrainingTest, ReleasesTheFirstSuperstepInRankOrder) {
  make("bsp", 3);
  const auto releases = sent<protocol::Lease>(start());
  ASSERT_THAT(releases, SizeIs(3));
  for (std::uint64_t w = 0; w < 3; ++w) {
    EXPECT_EQ(releases[w].batch, 2U);
    EXPECT_EQ(releases[w].samples, (protocol::SampleStream{0, {{2 * w, 2}}}));
  }
  EXPECT_EQ(stats().phase, core::Phase::Training);
}

TEST_F(TrainingTest, APushCountsOnceWhenAllServersHoldIt) {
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

TEST_F(TrainingTest, TheBarrierIsOneUpdateInRankOrder) {
  make("bsp");
  start();
  EXPECT_THAT(sent<protocol::Decide>(held({{1}, 2, 0})), IsEmpty());
  now_ += seconds(2);
  const core::Outputs outputs = held({{0}, 1, 0});
  const auto decide = sent<protocol::Decide>(outputs).at(0);
  EXPECT_THAT(decide.updates.at(0).pushes, ElementsAre(PushId{{0}, 1, 0}, PushId{{1}, 2, 0}));
  EXPECT_EQ(decide.updates.at(0).lr, 0.1F);
  EXPECT_THAT(decide.recipients, SizeIs(2));
  EXPECT_THAT(sent<protocol::Lease>(outputs), SizeIs(2));
  EXPECT_EQ(stats().pushes.barriers, 1U);
  EXPECT_EQ(stats().workers[1].waited, seconds(2));
  EXPECT_EQ(stats().workers[0].waited, seconds(0));
}

TEST_F(TrainingTest, ALostWorkersBatchGoesToSomebodyElse) {
  make("asp");
  start();
  const core::Outputs outputs = step(core::PeerDown{worker_node({1}), "reset"});
  EXPECT_THAT(sent<protocol::Decide>(outputs).at(0).drop, ElementsAre(PushId{{1}, 2, 0}));
  ASSERT_THAT(stats().failures, SizeIs(1));
  EXPECT_EQ(stats().failures[0].cause, core::FailureCause::Connection);
  EXPECT_EQ(stats().samples.leases_lost, 1U);
  const core::Outputs next = held({{0}, 1, 0});
  EXPECT_EQ(first_range(sent<protocol::Lease>(next).at(0)).begin, 2U);
  EXPECT_EQ(sent<protocol::Decide>(next).at(0).updates.at(0).lr, 0.05F) << "planned with the other";
  EXPECT_EQ(sent<protocol::Decide>(held({{0}, 1, 1})).at(0).updates.at(0).lr, 0.1F) << "now alone";
}

TEST_F(TrainingTest, AWorkerThatHasSaidGoodbyeIsNeitherSilentNorLate) {
  for (const char* policy : {"bsp", "dssp:0-0"}) {
    make(policy);
    start();
    held({{0}, 1, 0});
    say(worker_node({1}), protocol::Goodbye{true});
    for (int tick = 0; tick < 16; ++tick) {
      now_ += milliseconds(250);
      say(worker_node({0}), protocol::Pong{});
      step(core::TimerFired{core::TimerId::Tick});
    }
    EXPECT_EQ(stats().workers[1].state, core::WorkerStats::State::Out) << policy;
    EXPECT_EQ(stats().workers[1].late.stalls, 0U) << policy;
    EXPECT_THAT(stats().failures, IsEmpty()) << policy;
  }
}

TEST_F(TrainingTest, ACompletePushCountsThoughItsWorkerDied) {
  make("bsp");
  start();
  held({{1}, 2, 0});
  step(core::PeerDown{worker_node({1}), "reset"});
  EXPECT_EQ(stats().samples.leases_lost, 0U);
  const auto decide = sent<protocol::Decide>(held({{0}, 1, 0})).at(0);
  EXPECT_THAT(decide.updates.at(0).pushes, SizeIs(2));
}

// Under BSP a superstep is a list of batches, whoever computes them: a death that is repaired
// changes nothing of what is added up.
TEST_F(TrainingTest, ADeathThatIsRepairedChangesNoSuperstep) {
  for (const bool dies : {false, true}) {
    make("bsp", 3, 18);
    const auto leases = sent<protocol::Lease>(start());
    ASSERT_THAT(leases, SizeIs(3));
    held({{0}, 1, 0});
    if (dies) {
      const auto stand_in = sent<protocol::Lease>(step(core::PeerDown{worker_node({1}), "reset"}));
      ASSERT_THAT(stand_in, SizeIs(1)) << "worker 0 computes the batch of worker 1";
      EXPECT_EQ(stand_in[0].step, 1U);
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
  step(core::TimerFired{core::TimerId::Tick});
  held({{0}, 1, 2});
  const auto update = sent<protocol::Decide>(held({{2}, 3, 1})).at(0).updates.at(0);
  EXPECT_THAT(update.pushes, SizeIs(2));
}

TEST_F(TrainingTest, ABatchThatFailsOnTwoWorkersIsSkipped) {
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
  EXPECT_EQ(stats().skipped[0], (core::Skipped{0, 2, {1}, 1, "too few here, too"}));
  EXPECT_EQ(stats().phase, core::Phase::Training);
  held({{0}, 1, 2});
  EXPECT_EQ(stats().phase, core::Phase::Finishing) << "the other samples are applied";
  EXPECT_EQ(stats().samples.applied, 6U);
}

TEST_F(TrainingTest, IfNoGradientComesTheRunEndsWithTheFirstReason) {
  make("asp", 1, 100'000);
  start();
  say(worker_node({0}), protocol::Progress{.incarnation = 1, .problem = "the loss is nan"});
  core::Outputs outputs;
  Step step_number = 0;
  while (stats().phase == core::Phase::Training && step_number < 100)
    held({{0}, 1, step_number++}, 0);
  EXPECT_EQ(stats().phase, core::Phase::Finishing);
  EXPECT_LT(step_number, 20U);
  outputs = give_the_model(stats().version);
  EXPECT_EQ(stop_of(outputs)->exit_code, ExitCode::Failed);
  EXPECT_THAT(stop_of(outputs)->why, HasSubstr("the loss is nan"));
  EXPECT_EQ(all_of<core::Save>(outputs).at(0).when, core::Save::When::Stopped);
}

TEST_F(TrainingTest, WithoutABudgetOneEpochFollowsTheOther) {
  options_.batch_size = 4;
  make("bsp", 2, 0);
  const auto leases = sent<protocol::Lease>(start());  // the data set has 100 samples
  ASSERT_THAT(leases, SizeIs(2));
  EXPECT_TRUE(leases[1].more);
  std::vector<protocol::Lease> last;
  for (Step step = 0; step < 13; ++step) {
    const bool is_last = step == 12;  // one worker has 4 samples left
    EXPECT_EQ(is_last && last.back().more, false);
    const core::Outputs first = held({{0}, 1, step}, 4);
    last = sent<protocol::Lease>(is_last ? first : held({{1}, 2, step}, 4));
  }
  EXPECT_EQ(stats().samples.applied, 100U);
  EXPECT_EQ(stats().phase, core::Phase::Training);
  ASSERT_THAT(last, SizeIs(2)) << "both begin the next epoch, from the same version";
  EXPECT_EQ(std::min(first_range(last[0]).begin, first_range(last[1]).begin), 100U);
}

}  // namespace paceline::parameter_server::coordinator_test
