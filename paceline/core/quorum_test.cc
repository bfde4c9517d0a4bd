#include "paceline/core/quorum.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::core {
namespace {

class QuorumTest : public ::testing::Test {
 protected:
  bool is_met_at(Quorum& quorum, int second) {
    out_.begin(std::chrono::seconds(second), outputs_);
    return quorum.is_met(out_, [&](WorkerId id) { return ready_.contains(id.value); });
  }
  std::string said() const { return std::get<Log>(outputs_.back()).text; }

  void add_machine(std::uint32_t workers, bool is_present = true) {
    std::vector<Machine> all = machines_.all();
    all.push_back(
        {.first_worker = machines_.ranks(), .workers = workers, .is_present = is_present});
    machines_.update(all);
  }

  Machines machines_{{}, 2};
  Outbox out_;
  Outputs outputs_;
  std::set<std::uint32_t> ready_;
};

TEST_F(QuorumTest, AMachineWithoutWorkersMentionsOnlyALongWait) {
  Quorum quorum({.timeout = std::chrono::seconds(100)}, machines_);
  for (const int second : {500, 559, 560, 561}) {
    out_.begin(std::chrono::seconds(second), outputs_);
    EXPECT_FALSE(quorum.await_workers(out_));
  }
  ASSERT_EQ(outputs_.size(), 1U);
  EXPECT_THAT(said(), ::testing::StartsWith("still waiting for another machine after 60 s"));
}

TEST_F(QuorumTest, CountsAMachineWhenAllItsLivingWorkersAreReady) {
  Quorum quorum({.machines = 3, .timeout = std::chrono::seconds(100)}, machines_);
  add_machine(2);
  add_machine(1);
  quorum.ended({4});  // The run has refused this machine.
  ready_ = {2};
  EXPECT_FALSE(is_met_at(quorum, 0));
  EXPECT_EQ(said(), "waiting up to 100 s for 2 more machines (1 of 3 is ready, 1 is starting)");
  quorum.ended({3});
  EXPECT_FALSE(is_met_at(quorum, 1));
  add_machine(1, false);
  ready_.insert(5);
  EXPECT_FALSE(is_met_at(quorum, 2)) << "that machine is lost";
  add_machine(1);
  ready_.insert(6);
  EXPECT_TRUE(is_met_at(quorum, 2));
  ready_.clear();
  EXPECT_TRUE(is_met_at(quorum, 200));
}

TEST_F(QuorumTest, GivesUpAfterItsTimeout) {
  Quorum quorum({.machines = 2, .timeout = std::chrono::seconds(100)}, machines_);
  EXPECT_FALSE(is_met_at(quorum, 50));
  EXPECT_FALSE(is_met_at(quorum, 149));
  EXPECT_FALSE(quorum.failure());
  EXPECT_FALSE(is_met_at(quorum, 150));
  EXPECT_THAT(quorum.failure().value().why, ::testing::HasSubstr("100 s for 1 more machine"));
}

TEST_F(QuorumTest, WaitsBrieflyForAMachineThatItDoesNotNeed) {
  Quorum quorum({.timeout = {}, .grace = std::chrono::seconds(15)}, machines_);
  add_machine(1);
  EXPECT_FALSE(is_met_at(quorum, 0));
  EXPECT_EQ(std::get<SetTimer>(outputs_.at(0)).at, std::chrono::seconds(15));
  EXPECT_TRUE(is_met_at(quorum, 15));
}

}  // namespace
}  // namespace paceline::core
