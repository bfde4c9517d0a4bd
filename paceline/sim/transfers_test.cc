#include "paceline/sim/transfers.h"

#include <vector>

#include <gtest/gtest.h>

namespace paceline::sim {
namespace transfers_test {

// Ends are numbered by hand here; the rates are in bytes per second.
class TransfersTest : public ::testing::Test {
 protected:
  void begin(Transfers::End from, Transfers::End to, double bytes, double weight = 1) {
    const std::size_t i = ends_.size();
    ends_.push_back(-1);
    ids_.push_back(transfers_.begin(from, to, bytes, weight,
                                    [this, i] { ends_[i] = to_seconds(world_.now()); }));
  }
  void run() {
    while (!world_.is_empty()) world_.run_next();
  }

  World world_;
  Transfers transfers_{world_};
  std::vector<double> ends_;  // seconds; -1: it never came
  std::vector<Transfers::Id> ids_;
};

TEST_F(TransfersTest, ShareTheReceiver) {
  for (std::uint32_t w = 0; w < 4; ++w) begin({w, 10}, {9, 10}, 40);
  run();
  for (const double end : ends_) EXPECT_NEAR(end, 16, 1e-6);
}

// The slow sender cannot use its part of the receiver: the others share what it leaves.
TEST_F(TransfersTest, NobodyGetsLessThanItCouldWithoutTakingFromThePoor) {
  begin({0, 1}, {9, 10}, 10);
  begin({1, 100}, {9, 10}, 45);
  begin({2, 100}, {9, 10}, 45);
  run();
  EXPECT_NEAR(ends_[0], 10, 1e-6);
  EXPECT_NEAR(ends_[1], 10, 1e-6);
  EXPECT_NEAR(ends_[2], 10, 1e-6);
}

TEST_F(TransfersTest, TheOthersGetFasterWhenOneEndsOrIsCancelled) {
  begin({0, 10}, {9, 10}, 10);  // 5 a second until 2 s
  begin({1, 10}, {9, 10}, 30);  // 10 bytes until then, 20 more at 10 a second
  run();
  EXPECT_NEAR(ends_[0], 2, 1e-6);
  EXPECT_NEAR(ends_[1], 4, 1e-6);
  begin({0, 10}, {9, 10}, 1000);
  begin({1, 10}, {9, 10}, 20);
  world_.plan(from_seconds(6), [this] { transfers_.cancel(ids_[2]); });
  run();
  EXPECT_EQ(ends_[2], -1);
  EXPECT_NEAR(ends_[3], 7, 1e-6);  // 10 bytes in two seconds, 10 more in one
}

TEST_F(TransfersTest, ShareByWeight) {
  begin({0, 100}, {9, 12}, 16, 2);  // 8 a second
  begin({1, 100}, {9, 12}, 20);     // 4 a second until 2 s, then 12
  run();
  EXPECT_NEAR(ends_[0], 2, 1e-6);
  EXPECT_NEAR(ends_[1], 3, 1e-6);
}

TEST_F(TransfersTest, WithoutABoundTakeNoTime) {
  begin({0, 0}, {9, 0}, 1e9);
  run();
  EXPECT_NEAR(ends_[0], 0, 1e-6);
}

}  // namespace transfers_test
}  // namespace paceline::sim
