#include "paceline/parameter_server/coordinator/decision_log.h"

#include <vector>

#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace decision_log_test {

using std::chrono::seconds;

const protocol::Decide& decide_in(const core::Output& output) {
  return std::get<protocol::Decide>(std::get<core::Send>(output).message);
}

class DecisionLogTest : public ::testing::Test {
 protected:
  DecisionLogTest() { out_.begin(Time{}, sent_); }
  // Returns the numbers of the decisions that the log repeats.
  std::vector<std::uint64_t> overdue(std::uint32_t server, Time now) {
    sent_.clear();
    out_.begin(now, sent_);
    log_.send_overdue(server);
    std::vector<std::uint64_t> numbers;
    for (const core::Output& output : sent_) numbers.push_back(decide_in(output).number);
    return numbers;
  }
  core::Outputs sent_;
  core::Outbox out_;
  DecisionLog log_{2, out_};
};

// Each server gets what it lacks, in order, until it has said that it is done with it.
TEST_F(DecisionLogTest, KeepsADecisionUntilEveryServerHasCarriedItOut) {
  for (std::uint64_t number = 1; number <= 5; ++number) {
    EXPECT_EQ(log_.publish({.drop = {{{7}, 1, number}}}).number, number);
  }
  log_.done(0, 5, 0);
  log_.done(1, 2, 3);
  EXPECT_TRUE(overdue(0, seconds(9)).empty());
  EXPECT_TRUE(overdue(1, seconds(1)).empty());
  EXPECT_EQ(overdue(1, seconds(2)), (std::vector<std::uint64_t>{3, 4, 5}));
  EXPECT_TRUE(overdue(1, seconds(3)).empty()) << "it has just been repeated";
  log_.send_missing(1);
  EXPECT_EQ(decide_in(sent_.at(0)).drop.front().step, 3U);
  EXPECT_EQ(log_.repeated(), 3U);
}

// A server cannot be done with what was never decided, nor go back.
TEST_F(DecisionLogTest, BelievesNoAbsurdAnswer) {
  log_.publish({});
  log_.done(0, 2, 0);
  EXPECT_EQ(log_.done(0), 0U);
  log_.done(0, 1, 0);
  log_.done(0, 0, 0);
  EXPECT_EQ(log_.done(0), 1U);
}

}  // namespace decision_log_test
}  // namespace paceline::parameter_server
