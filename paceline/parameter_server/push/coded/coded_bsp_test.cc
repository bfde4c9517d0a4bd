#include "paceline/parameter_server/push/coded/coded_bsp.h"

#include <gmock/gmock.h>

#include "paceline/parameter_server/push/coded/library.h"
#include "tests/fixtures/sync/testing.h"

namespace paceline::parameter_server::coded {
namespace coded_bsp_test {

using namespace sync::testing;
using ::testing::ElementsAre;
using ::testing::IsEmpty;

// Workers 0 and 1 compute the same partitions, and so do 2 and 3.
TEST(CodedBSP, ClosesOverADecodableSetAndCancelsTheRest) {
  const auto bsp = library().plan({"frc:s=1", 4, 1}).value()->make_policy();
  for (const std::uint32_t w : {0U, 1U, 2U, 3U})
    EXPECT_EQ(bsp->step(join(w)).release, workers({w}));
  EXPECT_THAT(bsp->step(push(3, 0)).apply, IsEmpty());
  EXPECT_THAT(bsp->step(push(2, 0)).apply, IsEmpty()) << "the same once more";
  const sync::Decision barrier = bsp->step(push(0, 0));
  EXPECT_THAT(barrier.apply, ElementsAre(sync::Apply{{id(0, 0), id(2, 0), id(3, 0)}}));
  EXPECT_EQ(barrier.release, workers({0, 2, 3}));
  EXPECT_EQ(barrier.cancel, workers({1}));
  EXPECT_EQ(bsp->step(join(1)).release, workers({1}));
}

TEST(CodedBSP, WhoeverComesBackPushesForNothing) {
  const auto bsp = library().plan({"frc:s=1", 4, 1}).value()->make_policy();
  for (const std::uint32_t w : {0U, 1U, 2U, 3U}) bsp->step(join(w));
  bsp->step(push(0, 0));
  bsp->step(leave(0));
  bsp->step(join(0));
  EXPECT_THAT(bsp->step(push(0, 0, 0, 2)).drop, ElementsAre(id(0, 0, 2)));
  EXPECT_THAT(bsp->step(push(3, 0)).apply, ElementsAre(sync::Apply{{id(0, 0), id(3, 0)}}));
}

}  // namespace coded_bsp_test
}  // namespace paceline::parameter_server::coded
