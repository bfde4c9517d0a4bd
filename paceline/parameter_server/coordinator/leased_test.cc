#include "paceline/core/leased.h"

#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::core::ps::leased_test {

using namespace testing;
using ::testing::IsEmpty;
using ::testing::SizeIs;

TEST(Leased, ACoordinatorWithoutALeaseIsSilentAndLaterBlamesNobody) {
  Leased<Coordinator> leased(seconds(1), CoordinatorOptions{}, *sync::make_policy("bsp"));
  leased.step({}, Started{});
  leased.step({}, PeerUp{server_node(0)});
  leased.step({}, from(server_node(0), protocol::Register{1, "s"}));
  const protocol::Join join{1, 1, 10, 100, {{"w", {10}}}};
  EXPECT_THAT(leased.step(seconds(1), TimerFired{TimerId::Tick}), IsEmpty());
  for (std::size_t i = 0; i < 2 * Backlog::kMaxInputs; i += 2) {
    ASSERT_THAT(leased.step(seconds(2), from(worker_node({0}), join)), IsEmpty());
    ASSERT_THAT(leased.step(seconds(2), from(server_node(0), protocol::Ping{i})), IsEmpty());
  }
  EXPECT_THAT(leased.step(seconds(500), LeaseRenewed{seconds(500)}), IsEmpty());
  const Outputs outputs = leased.step(seconds(500), LeaseRenewed{seconds(503)});
  EXPECT_THAT(sent<protocol::Pong>(outputs), SizeIs(1));
  EXPECT_THAT(all_of<SetTimer>(outputs), SizeIs(1));
  EXPECT_FALSE(stop_of(outputs)) << "no deadline has counted the freeze";
  EXPECT_THAT(leased.inner().stats().failures, IsEmpty());
}

TEST(Leased, ALeaseRunsOutWhileTheMachineSleeps) {
  Leased<Coordinator> leased(seconds(1), CoordinatorOptions{}, *sync::make_policy("bsp"));
  leased.set_time_slept(seconds(60));
  EXPECT_THAT(leased.step({}, Started{}), IsEmpty());
  EXPECT_THAT(leased.step({}, LeaseRenewed{seconds(2)}), IsEmpty()) << "sent before the sleep";
  EXPECT_FALSE(leased.step({}, LeaseRenewed{seconds(62)}).empty());
}

TEST(Leased, ANewLinkGetsNoAnswerToAMessageOfTheOldOne) {
  Leased<Coordinator> leased(Time{}, CoordinatorOptions{}, *sync::make_policy("bsp"));
  leased.step({}, Started{});
  for (const std::uint64_t link : {1U, 2U}) {
    leased.step({}, PeerUp{kEvaluator});
    leased.step({}, from(kEvaluator, protocol::Ping{link}));
    if (link == 1) leased.step({}, PeerDown{kEvaluator, "cut"});
  }
  EXPECT_THAT(sent<protocol::Pong>(leased.step({}, LeaseRenewed{seconds(3)})), SizeIs(1));
}

TEST(Leased, AsksForANewCoordinatorWhenTooMuchHasWaited) {
  Leased<Coordinator> leased(Time{}, CoordinatorOptions{}, *sync::make_policy("bsp"));
  for (std::size_t i = 0; i < Backlog::kMaxInputs; ++i) leased.step({}, PeerUp{kEvaluator});
  EXPECT_EQ(stop_of(leased.step({}, Started{})).value().successor, Successor::Coordinator);
}

}  // namespace paceline::core::ps::leased_test
