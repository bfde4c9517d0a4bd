#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::exchanger_test {

using ExchangerTest = WorkerFixture;

TEST_F(ExchangerTest, ANewRouteGetsTheBucketAgainAndOldMeansDoNotCount) {
  const NodeId aggregator = server_node(0);
  protocol::Assign assign = round(1, Mode::Synchronous);
  assign.slicing.slices = {1};
  assign.route.owners = {aggregator};
  receive(assign);
  ASSERT_EQ(next(), Action::Train);
  worker.rounds().gradient_step()->ready(0, 1);
  EXPECT_TRUE(sent<protocol::Bucket>().empty());
  input(core::PeerUp{aggregator});
  input(core::PeerDown{aggregator});
  EXPECT_EQ(sent<protocol::Unreachable>().size(), 1U);
  receive(protocol::Reroute{1, {1, 2, {kCoordinator}}});
  EXPECT_EQ(sent<protocol::Bucket>().size(), 2U);
  receive(protocol::Mean{.exchange = {1}, .attempt = 1}, mean_of(5));
  commit(1, 100);
  EXPECT_EQ(worker.loop().await_mean(), Outcome::Mean);
  EXPECT_EQ(shared(), 5);
}

}  // namespace paceline::lockstep::exchanger_test
