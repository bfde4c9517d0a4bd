// DSSP as published: the controller by its table, traces by hand, counts of a long run.
#include "paceline/sync/dssp_literal.h"

#include <gmock/gmock.h>

#include "paceline/base/random.h"
#include "paceline/sync/ssp.h"
#include "tests/fixtures/sync/testing.h"

namespace paceline::sync {
namespace dssp_literal_test {

using namespace testing;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

Pace pace(std::int64_t last, std::int64_t before) { return {Time{last}, Duration{last - before}}; }

TEST(DSSPControllerTest, ByTheTable) {
  EXPECT_EQ(dssp_extra_steps(pace(10, 9), pace(9, 5), 4), 3u);
  EXPECT_EQ(dssp_extra_steps(pace(10, 9), pace(9, 5), 2), 2u);
  EXPECT_EQ(dssp_extra_steps(pace(10, 9), pace(9, 5), 0), 0u);
  EXPECT_EQ(dssp_extra_steps(pace(4, 3), pace(4, 3), 12), 1u);
  EXPECT_EQ(dssp_extra_steps(pace(6, 5), pace(3, 0), 3), 0u);
  EXPECT_EQ(dssp_extra_steps(pace(20, 18), pace(19, 12), 6), 3u);
  EXPECT_EQ(dssp_extra_steps(pace(5, 4), pace(5, 1), 5), 4u);
  EXPECT_EQ(dssp_extra_steps(pace(10, 8), pace(8, 3), 8), 4u);
}

TEST(DSSPControllerTest, AnOverdueSlowestIsExpectedNow) {
  // Expected at 4, now is 10: so at 10, 13, ..., and no extra step is best.
  EXPECT_EQ(dssp_extra_steps(pace(10, 8), pace(1, -2), 4), 0u);
}

// The double minimum as published, over random tables that include intervals of 0 and overdue
// pushes.
TEST(DSSPControllerTest, AgreesWithTheDoubleMinimum) {
  Rng rng(3);
  for (int i = 0; i < 10'000; ++i) {
    const Pace fast{Time{rng.between(20, 40)}, Duration{rng.between(0, 6)}};
    const Pace slow{Time{rng.between(10, 40)}, Duration{rng.between(0, 12)}};
    const Step r_max = rng.below(9);
    std::tuple<std::int64_t, Step, Step> best{INT64_MAX, 0, 0};
    for (Step r = 0; r <= r_max; ++r) {
      for (Step k = 0; k <= r_max; ++k) {
        std::int64_t first = slow.last.count() + slow.interval.count();
        if (first < fast.last.count()) first = fast.last.count();
        const std::int64_t sim_q = first + static_cast<std::int64_t>(k) * slow.interval.count();
        const std::int64_t sim_p =
            fast.last.count() + static_cast<std::int64_t>(r) * fast.interval.count();
        best = std::min(best, {std::abs(sim_q - sim_p), r, k});
      }
    }
    ASSERT_EQ(dssp_extra_steps(fast, slow, r_max), std::get<1>(best)) << "table " << i;
  }
}

// Two workers, a step takes 1 and 3; events in the order of (time, worker).
TEST(DSSPLiteralTest, Trace) {
  LiteralDSSP dssp(1, 3);
  dssp.step(join(0));
  dssp.step(join(1));
  EXPECT_EQ(dssp.step(push(0, 0, 1)).release, workers({0}));
  EXPECT_THAT(dssp.step(push(0, 1, 2)).release, IsEmpty());
  EXPECT_EQ(dssp.step(push(1, 0, 3)).release, workers({0, 1}));
  const Decision granted = dssp.step(push(0, 2, 4));
  EXPECT_EQ(granted.release, workers({0}));
  EXPECT_THAT(granted.reason, HasSubstr("granted 1 extra steps"));
  EXPECT_EQ(dssp.step(push(0, 3, 5)).release, workers({0}));
  EXPECT_THAT(dssp.step(push(0, 4, 6)).release, IsEmpty());
  EXPECT_EQ(dssp.step(push(1, 1, 6)).release, workers({1}));
  EXPECT_EQ(dssp.step(push(1, 2, 9)).release, workers({1}));
}

TEST(DSSPLiteralTest, ALeaverFreesThoseWhoWaitedForIt) {
  LiteralDSSP policy(0, 2);
  policy.step(join(0));
  policy.step(join(1));
  EXPECT_THAT(policy.step(push(0, 0, 1)).release, IsEmpty());
  EXPECT_EQ(policy.step(leave(1, 2)).release, workers({0}));
}

// A step takes 1 and 2 (1.9, 4.3), 2,000 units.
TEST(DSSPLiteralTest, CountsOnAnUnevenPair) {
  struct Row {
    std::int64_t slow;
    std::vector<std::uint64_t> literal;
    std::uint64_t literal_gap;
  };
  for (const Row& row : std::vector<Row>{
           {20, {2000, 1000}, 1001}, {19, {2000, 1052}, 948}, {43, {1999, 465}, 1535}}) {
    const auto length = [&](std::uint32_t w) { return w == 0 ? 10 : row.slow; };
    LiteralDSSP literal(3, 15);
    const Drive free(literal, 2, 20'000, length);
    EXPECT_EQ(free.pushes, row.literal) << row.slow;
    EXPECT_EQ(free.gap_max, row.literal_gap) << row.slow;
  }
}

TEST(DSSPLiteralTest, AnEmptyRangeIsSSP) {
  for (std::uint64_t seed = 0; seed < 20; ++seed) {
    Rng rng(seed);
    const Step s = rng.below(5);
    LiteralDSSP dssp(s, s);
    SSP ssp(s);
    Rng again = rng;
    const Drive a(dssp, 4, 5000, [&](std::uint32_t w) { return rng.between(5, 8 + 10 * w); });
    const Drive b(ssp, 4, 5000, [&](std::uint32_t w) { return again.between(5, 8 + 10 * w); });
    EXPECT_EQ(a.pushes, b.pushes);
    EXPECT_EQ(a.held, b.held);
    EXPECT_EQ(a.gap_max, b.gap_max);
  }
}

}  // namespace dssp_literal_test
}  // namespace paceline::sync
