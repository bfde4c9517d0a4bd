#include "paceline/lockstep/coordinator/rounds/all_reduce.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::all_reduce_test {

using namespace core::testing;

using AllReduceTest = PartsTest;

TEST_F(AllReduceTest, TheCoordinatorTakesOverFromAnAggregatorThatIsUnreachable) {
  OpenRounds open{run};
  AllReduce all_reduce(run, job, open);
  Round& round = open.all.emplace_back();
  round.assign = {.round = 1, .route = {.owners = {server_node(0), server_node(1)}}};
  round.shares[kMain] = {};
  all_reduce.take(kMain, protocol::Offer{{1}, 4});
  all_reduce.accept(round, all_reduce.unchecked(round));
  all_reduce.take(kMain, protocol::Unreachable{server_node(1)});
  EXPECT_EQ(sent_to<protocol::Reroute>(kMain).at(0).route.owners,
            (std::vector{server_node(0), kCoordinator}));
  all_reduce.take(kMain, protocol::Gathered{{1}, 0});
  EXPECT_FALSE(all_reduce.advance(round)) << "those are the means of the first attempt";
  all_reduce.take(kMain, protocol::Gathered{{1}, 1});
  EXPECT_TRUE(all_reduce.advance(round));
}

}  // namespace paceline::lockstep::all_reduce_test
