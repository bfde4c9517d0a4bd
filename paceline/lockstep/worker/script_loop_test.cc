#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::script_loop_test {

using ScriptLoopTest = WorkerFixture;

TEST_F(ScriptLoopTest, ReportsAndGivesItsReplicaOnlyBetweenTwoSteps) {
  receive(round(1, Mode::Alone));
  ASSERT_EQ(next(), Action::Train);
  receive(protocol::Abandon{1});
  receive(protocol::FetchReplica{.number = 1, .window_bytes = 1024});
  EXPECT_TRUE(sent<protocol::Report>().empty());
  worker.loop().end_step();
  EXPECT_EQ(sent<protocol::Report>().size(), 1U);
  ASSERT_EQ(next(), Action::Snapshot);
  worker.loop().done({.model = mean_of(0), .state = mean_of(0)});
  EXPECT_EQ(sent<protocol::ReplicaOffer>().at(0).position.step, 1U);
}

TEST_F(ScriptLoopTest, AResultDoesNotAnswerALaterRequestForAll) {
  receive(protocol::FetchReplica{1, protocol::FetchReplica::Kind::Result});
  ASSERT_EQ(next(), Action::ResultSnapshot);
  receive(protocol::FetchReplica{2});
  worker.loop().done({.model = mean_of(0), .state = mean_of(0)});
  EXPECT_EQ(next(), Action::Snapshot);
}

}  // namespace paceline::lockstep::script_loop_test
