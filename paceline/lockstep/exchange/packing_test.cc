#include "paceline/lockstep/exchange/packing.h"

#include <cmath>

#include <gtest/gtest.h>

#include "tests/fixtures/lockstep/exchange/testing.h"

namespace paceline::lockstep::packing_test {

// A bucket has a flag of the header, a large value, and a small one that competes with it.
struct Feedback : ::testing::Test {
  float send(float large, bool commits = true) {
    const BucketFormat format{0, 1 + 2 * sparse::kLanes, 1, Compression::Sparse, 2};
    std::vector<float> values(format.floats);
    values[0] = -1e30F;
    values[1] = large;
    values[1 + sparse::kLanes] = 0.04F * large;
    feedback.begin(++attempt, committed);
    if (commits) committed = attempt;
    unpack(format, feedback.pack(format, values, pool), values);
    EXPECT_EQ(values[0], -1e30F);
    return values[1 + sparse::kLanes];
  }

  HeapPool pool;
  ErrorFeedback feedback;
  std::uint64_t attempt = 0;
  std::uint64_t committed = 0;
};

TEST_F(Feedback, SmallValuesArriveInTheEnd) {
  float sum = 0;
  for (int i = 0; i < 1000; ++i) sum += send(1);
  EXPECT_NEAR(sum, 1000 * 0.04, 2);
}

TEST_F(Feedback, NeitherAnOverflowNorRefusedGarbageComesBack) {
  send(INFINITY);
  EXPECT_EQ(send(1), 0);
  send(1e9F, false);
  EXPECT_EQ(send(1), 0);
}

}  // namespace paceline::lockstep::packing_test
