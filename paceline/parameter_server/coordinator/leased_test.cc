#include "paceline/core/leased.h"

#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server::leased_test {

using namespace core::testing;
using ::testing::IsEmpty;
using ::testing::SizeIs;

TEST(Leased, ACoordinatorWithoutALeaseIsSilentAndLaterBlamesNobody) {
  core::Leased<Coordinator> leased(seconds(1), CoordinatorOptions{}, *sync::make_policy("bsp"));
  leased.step({}, core::Started{});
  leased.step({}, core::PeerUp{server_node(0)});
  leased.step({}, from(server_node(0), protocol::Register{1, "s"}));
  const protocol::Join join{1, 1, 10, 100, {{"w", {10}}}};
  EXPECT_THAT(leased.step(seconds(1), core::TimerFired{core::TimerId::Tick}), IsEmpty());
  for (std::size_t i = 0; i < 2 * core::Backlog::kMaxInputs; i += 2) {
    ASSERT_THAT(leased.step(seconds(2), from(worker_node({0}), join)), IsEmpty());
    ASSERT_THAT(leased.step(seconds(2), from(server_node(0), protocol::Ping{i})), IsEmpty());
  }
  EXPECT_THAT(leased.step(seconds(500), core::LeaseRenewed{seconds(500)}), IsEmpty());
  const core::Outputs outputs = leased.step(seconds(500), core::LeaseRenewed{seconds(503)});
  EXPECT_THAT(sent<protocol::Pong>(outputs), SizeIs(1));
  EXPECT_THAT(all_of<core::SetTimer>(outputs), SizeIs(1));
  EXPECT_FALSE(stop_of(outputs)) << "no deadline has counted the freeze";
  EXPECT_THAT(leased.inner().stats().failures, IsEmpty());
}

TEST(Leased, ALeaseRunsOutWhileTheMachineSleeps) {
  core::Leased<Coordinator> leased(seconds(1), CoordinatorOptions{}, *sync::make_policy("bsp"));
  leased.set_time_slept(seconds(60));
  EXPECT_THAT(leased.step({}, core::Started{}), IsEmpty());
  EXPECT_THAT(leased.step({}, core::LeaseRenewed{seconds(2)}), IsEmpty())
      << "sent before the sleep";
  EXPECT_FALSE(leased.step({}, core::LeaseRenewed{seconds(62)}).empty());
}

TEST(Leased, ANewLinkGetsNoAnswerToAMessageOfTheOldOne) {
  core::Leased<Coordinator> leased(Time{}, CoordinatorOptions{}, *sync::make_policy("bsp"));
  leased.step({}, core::Started{});
  for (const std::uint64_t link : {1U, 2U}) {
    leased.step({}, core::PeerUp{kEvaluator});
    leased.step({}, from(kEvaluator, protocol::Ping{link}));
    if (link == 1) leased.step({}, core::PeerDown{kEvaluator, "cut"});
  }
  EXPECT_THAT(sent<protocol::Pong>(leased.step({}, core::LeaseRenewed{seconds(3)})), SizeIs(1));
}

TEST(Leased, AsksForANewCoordinatorWhenTooMuchHasWaited) {
  core::Leased<Coordinator> leased(Time{}, CoordinatorOptions{}, *sync::make_policy("bsp"));
  for (std::size_t i = 0; i < core::Backlog::kMaxInputs; ++i)
    leased.step({}, core::PeerUp{kEvaluator});
  EXPECT_EQ(stop_of(leased.step({}, core::Started{})).value().successor,
            core::Successor::Coordinator);
}

}  // namespace paceline::parameter_server::leased_test
