#include "paceline/lockstep/coordinator/rounds/groups.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep {
namespace groups_test {

class GroupsTest : public PartsTest {
 protected:
  static protocol::Placement gpu(const char* machine, const char* device) {
    return {.machine = machine, .backend = "NCCL", .device = device};
  }

  // The first two workers have a GPU each, on the machine "a".
  std::string backend(const protocol::Placement& third) {
    roster.add(kMain, {.profile = {.placement = gpu("a", "0")}});
    roster.add(kSecond, {.profile = {.placement = gpu("a", "1")}});
    roster.add(kThird, {.profile = {.placement = third}});
    return backend_of_all();
  }

  std::string backend_of_all() const { return groups.backends().of({kMain, kSecond, kThird}); }

  Groups groups{run};
};

TEST_F(GroupsTest, TheDefaultIsUnencryptedOnlyBetweenTheGpusOfOneMachine) {
  EXPECT_EQ(backend_of_all(), "");
  EXPECT_EQ(backend(gpu("a", "2")), "NCCL");
  EXPECT_EQ(backend(gpu("b", "2")), "");
  EXPECT_EQ(backend(gpu("a", "1")), "");
  EXPECT_EQ(backend({.machine = "b"}), "");
  run.options.transport = core::Transport::Collective;
  EXPECT_EQ(backend(gpu("b", "2")), "NCCL");
  EXPECT_EQ(backend(gpu("a", "1")), "Gloo");
  EXPECT_EQ(backend({.machine = "b"}), "Gloo");
  run.options.transport = core::Transport::Tls;
  EXPECT_EQ(backend(gpu("a", "2")), "");
}

TEST_F(GroupsTest, AMachineThatIsIdleLeavesNcclToTheLocalGpus) {
  backend({.machine = "b"});
  ASSERT_EQ(groups.form({kMain, kSecond}, 7), 7U);
  EXPECT_EQ(sent_to<protocol::Invitation>(kSecond).back().backend, "NCCL");
  EXPECT_TRUE(sent_to<protocol::Invitation>(kSecond).back().is_local);
}

TEST_F(GroupsTest, OnlyAMemberEndsAGroupAndTheNextOneFollowsAPause) {
  run.options.transport = core::Transport::Collective;
  backend({.machine = "b"});
  EXPECT_EQ(groups.form({kMain, kSecond}, 7), 7U);
  groups.take(kSecond, protocol::GroupStore{.id = 7, .port = 1});
  groups.take(kMain, protocol::GroupStore{.id = 7, .port = 2});
  EXPECT_EQ(sent_to<protocol::GroupStore>(kSecond).back().port, 2U);
  groups.take(kThird, protocol::GroupFailed{.id = 7, .problem = "lie"});
  EXPECT_EQ(groups.form({kMain, kSecond}, 8), 7U);
  groups.take(kSecond, protocol::GroupFailed{.id = 7, .problem = "firewall"});
  EXPECT_EQ(groups.form({kMain, kSecond}, 9), 0U);
  wait(std::chrono::seconds(1));
  EXPECT_EQ(groups.form({kMain, kThird}, 10), 10U);
  EXPECT_FALSE(sent_to<protocol::Invitation>(kThird).back().is_local);
  groups.fail("firewall");
  wait(std::chrono::seconds(59));
  EXPECT_EQ(backend_of_all(), "") << "the second failure in a row";
  wait(std::chrono::seconds(1));
  EXPECT_EQ(backend_of_all(), "Gloo");
}

TEST_F(GroupsTest, ThePriceCountsFromTheLastArrivalAndDelaysASmallerGroup) {
  run.options.transport = core::Transport::Collective;
  backend({.machine = "b"});
  const std::vector all{kMain, kSecond, kThird};
  groups.form(all, 7);
  for (const WorkerId worker : all) {
    groups.begins_round(worker, 7);
    wait(std::chrono::seconds(4));
  }
  for (const WorkerId worker : all) {
    EXPECT_TRUE(groups.is_forming());
    groups.take(worker, protocol::GroupFormed{7});
  }
  EXPECT_EQ(groups.backends().forming_seconds, 4);
  EXPECT_EQ(groups.form({kMain, kSecond}, 8), 0U);
  EXPECT_EQ(groups.form(all, 9), 7U);
  EXPECT_EQ(groups.form({kMain, kSecond}, 10), 0U);
  wait(std::chrono::seconds(4));
  EXPECT_EQ(groups.form({kMain, kSecond}, 11), 11U);
  EXPECT_EQ(sent_to<protocol::LeaveGroup>(kThird).size(), 1U);
}

}  // namespace groups_test
}  // namespace paceline::lockstep
