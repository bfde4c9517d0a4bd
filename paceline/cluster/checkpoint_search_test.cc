#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/cluster/best_model_search.h"
#include "paceline/core/machines.h"
#include "tests/fixtures/cluster/testing.h"

namespace paceline::cluster::checkpoint_search_test {

using namespace std::chrono_literals;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::Not;

// The first host has written a checkpoint of step 133, and is switched off. The new leader's
// coordinator has no replica.
class CheckpointSearchTest : public testing::Test {
 protected:
  CheckpointSearchTest() {
    rig_.trains = true;
    rig_.stats.samples.applied = 140;
    rig_.stats.checkpoints.newest = {133, 133};
    rig_.run(3s);
    rig_.hosts[0].is_off = true;
    rig_.stats = {.checkpoints = {.awaits_beyond = core::SavedProgress{}}};
    rig_.run(10s);
    leader_ = rig_.map(1).leader;
  }
  std::vector<HostId> sources() {
    std::vector<HostId> hosts;
    for (const FetchCheckpoint& fetch : leader().fetches) {
      if (fetch.is_urgent) hosts.push_back(fetch.from);
    }
    return hosts;
  }
  HostId reboot() {
    Offer offer = Rig::offer("0");
    offer.key = "another key";
    offer.checkpoint = {133, 133};
    return rig_.join(leader_, offer);
  }
  Rig::Node& leader() { return rig_.hosts[leader_]; }
  const CoordinatorStart& start() { return rig_.find(leader_, kCoordinator)->spawn.coordinator; }
  bool holds_the_coordinator() {
    return core::Machines(rig_.map(leader_).machines(leader_), 0).has_newer_checkpoint({});
  }

  Rig rig_{{.is_script = true, .engine = core::Engine::Lockstep}, 3};
  HostId leader_ = 0;
};

TEST_F(CheckpointSearchTest, TakesTheCheckpointOfAMachineThatHasRebooted) {
  EXPECT_THAT(leader().screen, HasSubstr("waits up to 60 s for host0"));
  const HostId back = reboot();
  rig_.run(1s);
  EXPECT_THAT(sources(), ElementsAre(back));
  const std::uint64_t term = start().term;
  rig_.give(leader_, CheckpointFetched{leader().fetches.back(), core::SavedProgress{133, 133}});
  rig_.run(1s);
  EXPECT_EQ(start().term, term + 1);
  EXPECT_EQ(start().reached, 140U);
  EXPECT_FALSE(holds_the_coordinator());
}

TEST_F(CheckpointSearchTest, WaitsALimitedTime) {
  rig_.run(45s);
  EXPECT_TRUE(holds_the_coordinator());
  rig_.run(15s);
  EXPECT_FALSE(holds_the_coordinator());
  EXPECT_THAT(leader().screen, HasSubstr("without the checkpoint of host0"));
}

TEST_F(CheckpointSearchTest, TriesAgainAfterABrokenLinkButNotAfterDamage) {
  const HostId back = reboot();
  rig_.run(1s);
  rig_.give(leader_, CheckpointFetched{leader().fetches.back(),
                                       fail(Code::Unavailable, "it does not answer")});
  rig_.run(5s);
  EXPECT_THAT(sources(), ElementsAre(back, back));
  rig_.give(leader_,
            CheckpointFetched{leader().fetches.back(), fail(Code::Corruption, "it is damaged")});
  rig_.run(5s);
  EXPECT_FALSE(holds_the_coordinator());
  EXPECT_THAT(leader().screen, HasSubstr("it is damaged"));
}

TEST_F(CheckpointSearchTest, AStopEndsTheWaitAndNamesTheMachine) {
  rig_.ask(leader_, StopRun{"the owner"});
  rig_.run(1s);
  EXPECT_FALSE(holds_the_coordinator());
  EXPECT_THAT(leader().screen, HasSubstr("host0 (at0) has a newer checkpoint"));
}

TEST(CheckpointSearch, TakesNothingFromAnUntrustedMachine) {
  Rig rig({.is_script = true, .engine = core::Engine::Lockstep, .trusts_all = false});
  Offer offer = Rig::offer("rented");
  offer.checkpoint = {1000, 1000};
  rig.join(0, offer);
  rig.trains = true;
  rig.stats.checkpoints.awaits_beyond = core::SavedProgress{};
  rig.run(5s);
  rig.stats.checkpoints.newest = {5, 5};
  rig.run(5s);
  for (const HostId id : {0U, 1U}) EXPECT_THAT(rig.hosts[id].fetches, IsEmpty());
  EXPECT_FALSE(core::Machines(rig.map(0).machines(0), 0).has_newer_checkpoint({}));
}

TEST(CheckpointCopier, OneOtherHostCopiesEachCheckpointUntilItsDiskIsFull) {
  for (const core::Engine engine : {core::Engine::Lockstep, core::Engine::ParameterServer}) {
    Rig rig({.engine = engine}, 3);
    rig.trains = true;
    const auto write = [&](std::uint64_t samples) {
      rig.stats.checkpoints.newest = {samples, samples};
      rig.run(3s);
    };
    const std::vector<FetchCheckpoint>& fetches = rig.hosts[1].fetches;
    write(10);
    write(20);
    ASSERT_EQ(fetches.size(), 1U) << "one copy runs at a time";
    EXPECT_FALSE(fetches[0].is_urgent);
    rig.give(1, CheckpointFetched{fetches[0], core::SavedProgress{10, 10}});
    EXPECT_EQ(rig.map(0).find(1)->offer.checkpoint.optimizer, 10U);
    EXPECT_THAT(rig.hosts[2].fetches, IsEmpty());
    rig.give(1, CheckpointFetched{fetches.at(1), fail(Code::Refused, "the disk is full")});
    rig.run(1s);
    EXPECT_THAT(rig.hosts[1].screen, HasSubstr("the disk is full"));
    EXPECT_EQ(rig.hosts[2].fetches.size(), 1U);
  }
}

TEST(CheckpointCopier, CopiesCheckpointsAndBestModelsInTurn) {
  Rig rig({}, 2);
  rig.trains = true;
  const std::vector<FetchCheckpoint>& fetches = rig.hosts[1].fetches;
  for (std::uint64_t turn = 1; turn <= 4; ++turn) {
    rig.stats.checkpoints.newest = {turn, turn, 1 / static_cast<double>(turn)};
    rig.run(3s);
    EXPECT_EQ(fetches.at(turn - 1).part,
              turn % 2 ? core::ModelPart::BestModel : core::ModelPart::Optimizer);
    rig.give(1, CheckpointFetched{fetches.at(turn - 1)});
  }
}

// The lost leader has the best model. A host that cannot lead has an older one.
TEST(BestModelSearch, HoldsTheCoordinatorBackForALimitedTime) {
  Rig rig({}, 3);
  Offer offer = Rig::offer("secondary");
  offer.is_secondary = true;
  offer.checkpoint.best_loss = 0.5;
  const HostId holder = rig.join(0, offer);
  rig.trains = true;
  rig.stats.checkpoints.newest.best_loss = 0.1;
  rig.run(3s);
  rig.hosts[0].is_off = true;
  rig.trains = false;
  rig.run(10s);
  const HostId leader = rig.map(1).leader;
  for (int attempt = 0; attempt < 3; ++attempt) {
    ASSERT_EQ(rig.find(leader, kCoordinator), nullptr);
    const FetchCheckpoint fetch = rig.hosts[leader].fetches.back();
    EXPECT_EQ(fetch.from, holder);
    rig.give(leader, CheckpointFetched{fetch, fail(Code::Unavailable, "it is busy")});
    rig.run(5s);
  }
  EXPECT_NE(rig.find(leader, kCoordinator), nullptr);
  EXPECT_THAT(rig.hosts[leader].screen, HasSubstr("without the best model of another machine"));
  EXPECT_EQ(best_model_elsewhere(rig.map(leader), leader).value().machine, "host0 (at0)");
}

TEST(EarlyCheckpoints, ComeAfterTheStartAndWhenOneHostIsLeftWithTheModel) {
  Rig rig({.is_script = true, .engine = core::Engine::Lockstep, .checkpoint_every = 1h}, 2);
  rig.trains = true;
  rig.stats.model.parameter_count = 10'000'000;
  rig.stats.workers.assign(4, {.state = core::WorkerStats::State::Computing});
  const auto requests_after = [&](int seconds) {
    for (int second = 0; second < seconds; ++second, ++rig.stats.samples.applied) rig.run(1s);
    return std::ranges::count_if(rig.find(0, kCoordinator)->told, [](const Command& command) {
      return std::holds_alternative<core::SaveNow>(command);
    });
  };
  EXPECT_EQ(requests_after(4), 0) << "this model takes a while to write";
  EXPECT_EQ(requests_after(6), 1);
  ++rig.stats.checkpoints.written;
  rig.stats.workers[2].state = core::WorkerStats::State::Out;
  EXPECT_EQ(requests_after(20), 1);
  rig.stats.workers[3].state = core::WorkerStats::State::Idle;
  EXPECT_EQ(requests_after(3), 2);
  ++rig.stats.checkpoints.written;
  EXPECT_EQ(requests_after(20), 2);
}

TEST(RestartedHost, CountsAsLostBeforeItsMachineJoinsAgain) {
  for (const bool has_address : {true, false}) {
    Rig rig({.is_script = true, .engine = core::Engine::Lockstep}, 2);
    Offer offer = Rig::offer("2");
    if (!has_address) offer.address.clear();
    const HostId old = rig.join(0, offer);
    rig.run(2s);
    rig.hosts[old].is_off = true;
    rig.run(4s);
    rig.hosts[0].screen.clear();
    offer.key = "another key";
    rig.join(0, offer);
    rig.run(30s);
    EXPECT_TRUE(rig.map(0).find(old)->has_restarted);
    EXPECT_THAT(rig.hosts[0].screen,
                testing::ContainsRegex("host2.* has restarted\nhost2.* joins"));
    EXPECT_THAT(rig.hosts[0].screen, Not(HasSubstr("does not answer")));
  }
}

TEST(RestartedHost, IsNoMachineThatOnlyHasTheSameName) {
  Rig rig({.is_script = true, .engine = core::Engine::Lockstep});
  const HostId first = rig.join(0, Offer{.name = "clone", .key = "one", .workers = 1});
  rig.run(5s);
  rig.join(0, Offer{.name = "clone", .key = "two", .workers = 1});
  EXPECT_EQ(rig.map(0).find(first)->presence, Presence::Active);
}

}  // namespace paceline::cluster::checkpoint_search_test
