// DSSP's throughput and its bound. tests/transcripts/dssp_basic.txt has a trace by hand.
#include "paceline/sync/dssp.h"

#include <gmock/gmock.h>

#include "paceline/base/random.h"
#include "tests/fixtures/sync/testing.h"

namespace paceline::sync {
namespace dssp_test {

using namespace testing;

TEST(DSSPTest, AWorkerThatIsAlwaysSlowDoesNotSetThePace) {
  for (const std::int64_t slow : {19, 20, 100}) {
    DSSP dssp(3, 15);
    const Drive run(dssp, 2, 20'000, [&](std::uint32_t w) { return w == 0 ? 10 : slow; });
    EXPECT_GE(run.pushes[0], 1990u) << slow;
    EXPECT_EQ(run.held[1], 0) << slow;
  }
}

TEST(DSSPTest, TheStalenessReachesItsBoundAndNeverExceedsIt) {
  constexpr std::uint32_t kWorkers = 4;
  constexpr Step kHigh = 6;
  Rng rng(1);
  DSSP dssp(1, kHigh);
  const Drive run(dssp, kWorkers, 500'000,
                  [&](std::uint32_t) { return rng.between(5, rng.chance(1, 10) ? 500 : 15); });
  EXPECT_EQ(run.staleness_max, (kWorkers - 1) * (kHigh + 1));
}

}  // namespace dssp_test
}  // namespace paceline::sync
