#include "paceline/core/ps/worker/round_runner.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::core::ps {
namespace round_runner_test {

protocol::Lease lease_of(protocol::Round round, std::uint64_t first, protocol::Range range) {
  return {1, round, {first, {range}}};
}

TEST(RoundRunner, APlainStepIsARoundOfLengthOne) {
  RoundRunner rounds(1, false);
  rounds.take(lease_of({.batch = 4, .partitions = 3}, 0, {100, 30}));
  EXPECT_FALSE(rounds.next(false, false)) << "it has no parameters";
  const auto task = rounds.next(true, false);
  EXPECT_TRUE(task->takes_parameters && task->compute.is_last);
  EXPECT_EQ(task->compute.count, 12U) << "a batch for each partition";
  rounds.finish_task(false);
  EXPECT_EQ(rounds.push(), 12U);
  EXPECT_FALSE(rounds.next(true, false)) << "it has samples, but no round";
}

// A second step would have no parameters to compute with.
TEST(RoundRunner, WithoutLocalStepsItIgnoresALongerRound) {
  RoundRunner rounds(1, false);
  rounds.take(lease_of({.batch = 4, .length = 2}, 0, {100, 8}));
  EXPECT_FALSE(rounds.next(true, false));
}

TEST(RoundRunner, AFlushThatOvertakesItsLeaseLeavesOneStep) {
  RoundRunner rounds(1, true);
  rounds.flush(0);
  rounds.take(lease_of({.batch = 4, .length = 0}, 0, {100, 400}));
  EXPECT_TRUE(rounds.next(true, false)->compute.is_last);
  rounds.push();
  rounds.take(lease_of({.step = 1, .batch = 4, .length = 0}, 4, {104, 396}));
  EXPECT_FALSE(rounds.next(true, false)->compute.is_last) << "the next round is not flushed";
}

TEST(RoundRunner, SkipsWhatTheRunHasTakenBackWhateverComesLate) {
  RoundRunner rounds(1, false);
  const protocol::Lease cancelled = lease_of({.batch = 4}, 0, {100, 4});
  rounds.take(cancelled);
  EXPECT_EQ(rounds.cancel(0), RoundRunner::Cancelled::NextRound);
  rounds.take(lease_of({.step = 1, .batch = 4}, 4, {500, 4}));
  rounds.take(cancelled);
  EXPECT_EQ(rounds.next(true, false)->compute.begin, 500U);
  EXPECT_EQ(rounds.in_flight(), (protocol::InFlight{1, {{{1, 4}, 4}}, {4, {{500, 4}}}, 4}));
}

}  // namespace round_runner_test
}  // namespace paceline::core::ps
