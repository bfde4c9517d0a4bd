#include "paceline/core/ps/coordinator/decision_log.h"

#include <vector>

#include <gtest/gtest.h>

namespace paceline::core::ps {
namespace decision_log_test {

using std::chrono::seconds;

std::vector<std::uint64_t> numbers(std::span<const protocol::Decide> decides) {
  std::vector<std::uint64_t> numbers;
  for (const protocol::Decide& decide : decides) numbers.push_back(decide.number);
  return numbers;
}

// Each server gets what it lacks, in order, until it has said that it is done with it.
TEST(DecisionLog, KeepsADecisionUntilEveryServerHasCarriedItOut) {
  DecisionLog log(2);
  for (std::uint64_t number = 1; number <= 5; ++number) {
    EXPECT_EQ(log.add({.drop = {{{7}, 1, number}}}, Time{}).number, number);
  }
  log.done(0, 5, 0, Time{});
  log.done(1, 2, 3, Time{});
  EXPECT_TRUE(log.overdue(0, seconds(9)).empty());
  EXPECT_TRUE(log.overdue(1, seconds(1)).empty());
  EXPECT_EQ(numbers(log.overdue(1, seconds(2))), (std::vector<std::uint64_t>{3, 4, 5}));
  EXPECT_TRUE(log.overdue(1, seconds(3)).empty()) << "it has just been repeated";
  EXPECT_EQ(log.missing(1, seconds(3)).front().drop.front().step, 3U);
  EXPECT_EQ(log.repeated(), 3U);
}

// A server cannot be done with what was never decided, nor go back.
TEST(DecisionLog, BelievesNoAbsurdAnswer) {
  DecisionLog log(1);
  log.add({}, Time{});
  log.done(0, 2, 0, Time{});
  EXPECT_EQ(log.done(0), 0U);
  log.done(0, 1, 0, Time{});
  log.done(0, 0, 0, Time{});
  EXPECT_EQ(log.done(0), 1U);
}

}  // namespace decision_log_test
}  // namespace paceline::core::ps
