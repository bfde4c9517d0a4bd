#include "paceline/parameter_server/coordinator/membership/roster.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/sync/registry.h"

namespace paceline::parameter_server {
namespace roster_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using namespace std::chrono_literals;
using JoinStatus = Roster::JoinStatus;

const std::vector<Tensor> kTensors = {
    {.name = "weight", .shape = {2, 3}},
    {.name = "mean", .shape = {3}, .kind = TensorKind::Buffer},
    {.name = "frozen", .shape = {1}, .kind = TensorKind::Frozen},
};

protocol::Join join(std::uint64_t process_id, const std::vector<Tensor>& tensors = kTensors) {
  return {process_id, 1, 10, 100, tensors};
}

class RosterTest : public ::testing::Test {
 protected:
  void come_in() {
    for (std::uint32_t s = 0; s < 2; ++s) roster_.registered(s, {10 + s, "s"});
    for (std::uint32_t w = 0; w < 2; ++w) {
      ASSERT_TRUE(roster_.fits(worker_node({w}), join(w + 1)));
      roster_.admit({w}, join(w + 1), Time{});
    }
  }
  CoordinatorOptions options_{.workers = 2, .servers = 2, .seed = 7};
  Strategy strategy_{options_, sync::make_policy("bsp").value()};
  Roster roster_{options_, strategy_};
};

TEST_F(RosterTest, CutsTheModelAndSaysWhatEachPartIs) {
  come_in();
  const auto second = roster_.configure(1);
  ASSERT_TRUE(second);
  EXPECT_EQ(second->begin, 5U);
  EXPECT_THAT(second->parts,
              ElementsAre(ShardPart{.count = 1, .columns = 3, .first_column = 2},
                          ShardPart{3, TensorKind::Buffer}, ShardPart{1, TensorKind::Frozen}));
  roster_.initialised(1);
  EXPECT_FALSE(roster_.configure(1)) << "it has its parameters";
}

TEST_F(RosterTest, AsksOneWorkerForTheFirstParametersAndAnotherIfItIsGone) {
  come_in();
  EXPECT_EQ(roster_.choose_initialiser(), WorkerId{0});
  EXPECT_TRUE(roster_.welcome(worker_node({0}))->initialise);
  EXPECT_FALSE(roster_.welcome(worker_node({1}))->initialise);
  roster_.leave({0}, Time{});
  EXPECT_EQ(roster_.choose_initialiser(), WorkerId{1});
}

TEST_F(RosterTest, OnlyTheMainWorkerGivesTheFirstParametersOfAScriptWhileItIsAwaited) {
  options_.stream_unit = StreamUnit::Batches;
  roster_.admit({1}, join(2), Time{});
  EXPECT_EQ(roster_.choose_initialiser(), std::nullopt);
  roster_.ended({0});
  EXPECT_EQ(roster_.choose_initialiser(), WorkerId{1});
}

// The first worker's model and data are the run's.
TEST_F(RosterTest, RefusesAnotherModelAndSaysWhatDiffers) {
  come_in();
  const auto why = [&](const protocol::Join& other) {
    const Status status = roster_.fits(worker_node({1}), other);
    return status ? std::string() : status.error().what;
  };
  EXPECT_EQ(why(join(9)), "");
  std::vector<Tensor> renamed = kTensors;
  renamed[1].name = "variance";
  EXPECT_THAT(why(join(9, renamed)), HasSubstr("'variance'"));
  std::vector<Tensor> shorter(kTensors.begin(), kTensors.end() - 1);
  EXPECT_THAT(why(join(9, shorter)), HasSubstr("9 values, not 10"));
  protocol::Join data = join(9);
  data.dataset_size = 99;
  EXPECT_THAT(why(data), HasSubstr("99 samples, the run's has 100"));
  protocol::Join checkpoint = join(9);
  checkpoint.untrained = "another hash";
  EXPECT_THAT(why(checkpoint), HasSubstr("the checksum of the frozen weights"));
}

TEST_F(RosterTest, NamesWhoIsMissingAndWhoIsSilent) {
  EXPECT_EQ(roster_.missing(), "server 0, server 1, worker 0, worker 1");
  come_in();
  roster_.ready({0});
  roster_.ended({1});
  EXPECT_EQ(roster_.missing(), "");
  EXPECT_EQ(roster_.awaited_count(), 0U);
  roster_.heard(worker_node({0}), std::chrono::seconds(20));
  EXPECT_THAT(roster_.silent(std::chrono::seconds(21), std::chrono::seconds(15)),
              ElementsAre(WorkerId{1}));
}

constexpr WorkerId kFirst{0};
constexpr WorkerId kSecond{1};

TEST_F(RosterTest, EachAdmissionGivesANewIncarnation) {
  EXPECT_EQ(roster_.admit(kSecond, {70, 1}, 0s).incarnation, 1U);
  EXPECT_EQ(roster_.admit(kFirst, {71, 1}, 0s).incarnation, 2U);
  EXPECT_TRUE(roster_.leave(kSecond, 0s));
  EXPECT_EQ(roster_.admit(kSecond, {70, 2}, 0s).incarnation, 3U);
  EXPECT_FALSE(roster_.is_current(kSecond, 1));
  EXPECT_TRUE(roster_.is_current(kSecond, 3));
  EXPECT_EQ(roster_.members(), (std::vector{kFirst, kSecond}));
}

TEST_F(RosterTest, ARepeatedRequestChangesNothing) {
  roster_.admit(kFirst, {70, 2}, 0s);
  EXPECT_EQ(roster_.admit(kFirst, {70, 2}, 0s).status, JoinStatus::Repeated);
  EXPECT_EQ(roster_.admit(kFirst, {70, 1}, 0s).status, JoinStatus::Stale);
  roster_.leave(kFirst, 0s);
  // The request of the incarnation that is over, late: it must not bring that incarnation back.
  EXPECT_EQ(roster_.admit(kFirst, {70, 2}, 0s).status, JoinStatus::Stale);
  EXPECT_FALSE(roster_.is_in(kFirst));
}

TEST_F(RosterTest, AReplacedProcessDoesNotGetItsSlotBack) {
  roster_.admit(kFirst, {70, 1}, 0s);
  EXPECT_EQ(roster_.admit(kFirst, {71, 1}, 0s).status, JoinStatus::Admitted);
  EXPECT_EQ(roster_.admit(kFirst, {70, 2}, 0s).status, JoinStatus::Replaced);
  EXPECT_EQ(roster_.incarnation(kFirst), 2U);
}

TEST_F(RosterTest, LeavingTwiceIsLeavingOnce) {
  EXPECT_FALSE(roster_.leave(kFirst, 0s));
  roster_.admit(kFirst, {70, 1}, 0s);
  EXPECT_TRUE(roster_.leave(kFirst, 0s));
  EXPECT_FALSE(roster_.leave(kFirst, 0s));
}

TEST_F(RosterTest, TheSilentAreFoundOnlyWhileTheyAreIn) {
  roster_.admit(kFirst, {70, 1}, 0s);
  roster_.admit(kSecond, {71, 1}, 0s);
  roster_.heard(worker_node(kSecond), 8s);
  EXPECT_TRUE(roster_.silent(10s, 10s).empty());
  EXPECT_EQ(roster_.silent(11s, 10s), (std::vector{kFirst}));
  roster_.leave(kFirst, 0s);
  EXPECT_TRUE(roster_.silent(11s, 10s).empty());
}

TEST_F(RosterTest, CountsEachSlotOnce) {
  EXPECT_EQ(roster_.count(), 0U);
  roster_.admit(kSecond, {1, 1}, 0s);
  roster_.admit(kFirst, {2, 1}, 0s);
  roster_.admit(kFirst, {2, 2}, 0s);
  EXPECT_EQ(roster_.count(), 2U);
  roster_.leave(kFirst, 0s);
  roster_.leave(kFirst, 0s);
  EXPECT_EQ(roster_.count(), 1U);
}

}  // namespace roster_test
}  // namespace paceline::parameter_server
