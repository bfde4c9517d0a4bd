#include "paceline/core/ps/coordinator/testing.h"

namespace paceline::core::ps::coordinator_test {

using RoundsTest = CoordinatorTest;

TEST_F(RoundsTest, ACountedRoundIsOneLeaseOfSeveralSteps) {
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

TEST_F(RoundsTest, WhatFailsDuringLocalStepsIsForOthers) {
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

TEST_F(RoundsTest, InTheBackgroundTheNextRoundIsLeasedAtOnceAndComesBackWithADeadWorker) {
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

TEST_F(RoundsTest, UnderElasticBspWorkersGetSamplesUntilTheyAreFlushed) {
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

TEST_F(RoundsTest, WhoReadsAheadHasMoreSamples) {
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

// The step that a flushed worker has begun cannot end before its loader has read ahead.
TEST_F(RoundsTest, AFlushedWorkerStillGetsWhatItReadsAhead) {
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

}  // namespace paceline::core::ps::coordinator_test
