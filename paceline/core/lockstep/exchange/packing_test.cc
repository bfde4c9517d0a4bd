#include "paceline/core/lockstep/exchange/packing.h"

#include <cmath>

#include <gtest/gtest.h>

namespace paceline::core::lockstep::packing_test {

// A piece has a flag of the header, a large value, and one that 4 bits round to 0.
struct Feedback : ::testing::Test {
  float send(float large, bool commits = true, double weight = 1) {
    std::vector<float> values{-1e30F, large, 0.04F * large};
    const PieceFormat format{0, 3, 1, Compression::Int4};
    feedback.begin(++attempt, committed);
    if (commits) committed = attempt;
    unpack(format, feedback.pack(format, values, weight, pool), values);
    EXPECT_EQ(values[0], -1e30F);
    return values[2];
  }

  HeapPool pool;
  ErrorFeedback feedback;
  std::uint64_t attempt = 0;
  std::uint64_t committed = 0;
};

TEST_F(Feedback, SmallValuesArriveInTheEndWhateverTheWeights) {
  float sum = 0;
  for (int i = 0; i < 100; ++i) sum += send(1) + 9 * send(1, true, 9);
  EXPECT_NEAR(sum, 1000 * 0.04, 1);
}

TEST_F(Feedback, NeitherAnOverflowNorRefusedGarbageComesBack) {
  EXPECT_TRUE(std::isnan(send(INFINITY)));
  EXPECT_EQ(send(1), 0);
  send(1e9F, false);
  EXPECT_EQ(send(1), 0);
}

TEST_F(Feedback, TheErrorOfAGradientNeverEntersAMerge) {
  send(1000);
  std::vector<float> change(65, 1e-3F);
  const PieceFormat format{0, 65, 1, Compression::Sparse};
  feedback.begin(++attempt, committed);
  unpack(format, feedback.pack(format, change, 1, pool), change);
  EXPECT_NEAR(change[2], 1e-3, 1e-3);
}

}  // namespace paceline::core::lockstep::packing_test
