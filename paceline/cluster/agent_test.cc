#include "paceline/cluster/agent.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/cluster/restarts.h"
#include "tests/fixtures/cluster/testing.h"

namespace paceline::cluster {
namespace agent_test {

using namespace std::chrono_literals;
using testing::ElementsAre;
using testing::HasSubstr;

const Options kScript{.is_script = true, .engine = core::Engine::ParameterServer};
const Signalled kCtrlC{ExitCode::Interrupted, "Ctrl+C"};
constexpr NodeId worker(std::uint32_t rank) { return worker_node({rank}); }

template <typename What>
std::vector<What> told(const Rig::Process* process) {
  std::vector<What> found;
  for (const Command& command : process->told) {
    if (const auto* what = std::get_if<What>(&command)) found.push_back(*what);
  }
  return found;
}

// Returns a run that trains.
Rig training(std::uint32_t hosts, Options options = kScript) {
  options.min_machines = hosts;
  Rig rig(options, hosts);
  rig.trains = true;
  rig.run(2s);
  return rig;
}

std::optional<ExitCode> exit_of(Rig& rig, HostId host) {
  const std::optional<Exit>& exit = rig.hosts[host].exit;
  return exit ? std::optional(exit->exit_code) : std::nullopt;
}

TEST(AgentTest, OneHostStartsAndEndsWithoutWaiting) {
  Rig rig({.evaluates = true, .servers = 2});
  EXPECT_EQ(rig.hosts[0].children.size(), 6U);
  EXPECT_GE(rig.hosts[0].agent->next_tick(), 300s);
  rig.end(0, kCoordinator, 0);
  EXPECT_EQ(exit_of(rig, 0), ExitCode::Ok);
}

TEST(AgentTest, ARunWaitsForItsScriptAndFailsWithIt) {
  Rig rig = training(1);
  rig.say(0, worker(0), ScriptEnded{});
  EXPECT_EQ(told<core::StopRequested>(rig.find(0, kCoordinator)).size(), 1U);
  rig.end(0, kCoordinator, 0);
  EXPECT_EQ(exit_of(rig, 0), std::nullopt);
  rig.end(0, worker(0), 3);
  EXPECT_EQ(exit_of(rig, 0), ExitCode::Failed);
}

TEST(AgentTest, EachHostWaitsForItsScriptsOnPartitionedDataAndFailsWithThem) {
  for (const int code : {0, 1}) {
    Rig rig = training(2);
    rig.say(1, worker(2), HoldsPartitions{});
    rig.say(0, worker(0), ScriptEnded{});
    rig.run(1s);
    rig.end(0, kCoordinator, 0);
    rig.end(0, worker(0), 0);
    rig.run(1s);
    rig.say(1, worker(2), core::Stop{ExitCode::Ok, "the run has ended"});
    rig.run(2h);
    EXPECT_EQ(exit_of(rig, 0), ExitCode::Ok);
    EXPECT_EQ(exit_of(rig, 1), std::nullopt);
    rig.end(1, worker(2), code);
    EXPECT_EQ(exit_of(rig, 1), code == 0 ? ExitCode::Ok : ExitCode::Failed);
  }
}

Rig with_main_first(std::uint32_t hosts) {
  Rig rig({.is_script = true, .main_first = true, .engine = core::Engine::Lockstep}, hosts);
  rig.stats = {};
  rig.trains = true;
  rig.run(2s);
  return rig;
}

void reach_loop(Rig& rig, std::uint32_t rank) {
  rig.say(rank / 2, worker(rank), ReachedLoop{});
  rig.stats.model.parameter_count = 100;
  rig.run(2s);
}

std::vector<std::uint32_t> running_ranks(Rig& rig) {
  std::vector<std::uint32_t> ranks;
  for (std::uint32_t rank = 0; rank < 2 * rig.hosts.size(); ++rank) {
    if (rig.find(rank / 2, worker(rank)) != nullptr) ranks.push_back(rank);
  }
  return ranks;
}

TEST(AgentTest, WithMainFirstTheMainScriptStartsAloneAndThenOneScriptOfEachOtherHost) {
  Rig rig = with_main_first(2);
  EXPECT_THAT(running_ranks(rig), ElementsAre(0));
  EXPECT_THAT(rig.hosts[1].screen, HasSubstr("waiting for the main worker"));
  rig.end(0, worker(0), 0, kSigKill);
  rig.run(10s);
  EXPECT_THAT(running_ranks(rig), ElementsAre(0)) << "the main script starts again, still alone";
  reach_loop(rig, 0);
  EXPECT_THAT(running_ranks(rig), ElementsAre(0, 1, 2));
  reach_loop(rig, 2);
  EXPECT_THAT(running_ranks(rig), ElementsAre(0, 1, 2, 3));
}

TEST(AgentTest, WithMainFirstAHostsFirstScriptThatFailsOrHangsDoesNotHoldUpTheNext) {
  Rig rig = with_main_first(3);
  reach_loop(rig, 0);
  rig.end(1, worker(2), 1);
  EXPECT_THAT(running_ranks(rig), ElementsAre(0, 1, 3, 4));
  rig.run(Options{}.start_timeout);
  EXPECT_THAT(running_ranks(rig), ElementsAre(0, 1, 3, 4, 5));
}

TEST(AgentTest, OnlyAnUnexplainedFailureBeforeTheLoopNamesMainFirst) {
  for (const Event& event : std::vector<Event>{Listening{}, ReachedLoop{}, ScriptRefused{}}) {
    Rig rig(kScript);
    rig.say(0, worker(1), event);
    rig.end(0, worker(1), 1);
    const bool is_named = rig.hosts[0].screen.find("--main-first") != std::string::npos;
    EXPECT_EQ(is_named, std::holds_alternative<Listening>(event));
  }
}

TEST(AgentTest, AScriptThatNeverTrainsFailsUnlessItIsResumed) {
  for (const bool is_resumed : {false, true}) {
    Rig rig({.is_script = true, .is_resumed = is_resumed, .engine = core::Engine::Lockstep});
    rig.end(0, worker(0), 0);
    EXPECT_EQ(rig.map(0).stopping.value().exit_code, is_resumed ? ExitCode::Ok : ExitCode::Failed);
  }
}

void fail_device(Rig& rig, std::uint32_t rank, const DeviceFailed& failure) {
  rig.say(rank / 2, worker(rank), failure);
  rig.end(rank / 2, worker(rank), 1);
  rig.run(10s);
}

TEST(AgentTest, AMainWorkerWhoseDeviceKeepsFailingStaysOutAndTheRunGoesOn) {
  Rig rig = training(1, {.is_script = true, .engine = core::Engine::Lockstep});
  for (std::uint32_t life = 0; life <= Options{}.restarts; ++life) {
    ASSERT_NE(rig.find(0, worker(0)), nullptr);
    fail_device(rig, 0, {.step = 20, .end = 8});
    rig.run(11min);
  }
  EXPECT_EQ(rig.find(0, worker(0)), nullptr);
  EXPECT_THAT(rig.hosts[0].screen, HasSubstr("it stays out"));
  EXPECT_EQ(rig.map(0).main_worker, 1U);
  EXPECT_FALSE(rig.map(0).stopping);
}

TEST(AgentTest, DeviceErrorsInTheSameValidationAreTheScriptsFault) {
  Rig rig = training(2);
  for (const std::uint32_t rank : {0U, 2U}) fail_device(rig, rank, {});
  ASSERT_FALSE(rig.map(0).stopping);
  for (const std::uint32_t rank : {0U, 2U}) fail_device(rig, rank, {.step = 20});
  EXPECT_TRUE(rig.map(0).stopping);
}

TEST(AgentTest, OnlyDeviceErrorsOnTheSameSamplesAreTheScriptsFault) {
  Rig rig = training(2);
  for (const std::uint32_t rank : {2U, 3U}) fail_device(rig, rank, {.step = 20, .end = 8});
  ASSERT_FALSE(rig.map(0).stopping) << "a host that has joined cannot end the run";
  fail_device(rig, 0, {.step = 20, .begin = 8, .end = 16});
  fail_device(rig, 0, {.step = 21, .end = 8});
  fail_device(rig, 0, {.training = 1, .step = 20, .end = 8});
  ASSERT_FALSE(rig.map(0).stopping);
  fail_device(rig, 1, {.step = 20, .begin = 7, .end = 16});
  EXPECT_THAT(rig.map(0).stopping.value().why, HasSubstr("worker 1 and worker 2"));
}

TEST(AgentTest, OnlyASecondCtrlCEndsARunAtOnce) {
  Rig rig = training(1);
  rig.give(0, kCtrlC);
  rig.give(0, kCtrlC);
  rig.run(1s);
  rig.give(0, Signalled{ExitCode::Terminated, "SIGTERM"});
  EXPECT_EQ(exit_of(rig, 0), std::nullopt);
  rig.give(0, kCtrlC);
  EXPECT_EQ(exit_of(rig, 0), ExitCode::Interrupted);
}

void stop_coordinator(Rig& rig, ExitCode exit_code) {
  rig.say(0, kCoordinator, core::Stop{exit_code});
  rig.end(0, kCoordinator, to_int(exit_code));
}

// Returns a run whose coordinator has saved and ended after this signal.
Rig stopped_by(const Signalled& signal) {
  Rig rig = training(1);
  rig.give(0, signal);
  stop_coordinator(rig, signal.exit_code);
  return rig;
}

TEST(AgentTest, AfterCtrlCTheMainScriptTakesAsLongAsItNeeds) {
  for (const int code : {0, 130}) {
    Rig rig = stopped_by(kCtrlC);
    rig.run(2h);
    EXPECT_EQ(exit_of(rig, 0), std::nullopt);
    EXPECT_THAT(rig.hosts[0].screen, HasSubstr("waiting for the main script to end. Ctrl+C"));
    rig.end(0, worker(0), code);
    EXPECT_EQ(exit_of(rig, 0), ExitCode::Interrupted);
    EXPECT_EQ(rig.hosts[0].exit->is_script_cut_short, code != 0);
  }
}

TEST(AgentTest, ASecondCtrlCEndsTheWaitForTheMainScript) {
  Rig rig = stopped_by(kCtrlC);
  rig.run(5s);
  rig.give(0, kCtrlC);
  ASSERT_EQ(exit_of(rig, 0), ExitCode::Interrupted);
  EXPECT_EQ(rig.hosts[0].exit->grace, 0s);
  EXPECT_TRUE(rig.hosts[0].exit->is_script_cut_short);
}

TEST(AgentTest, SigtermGivesTheMainScriptADeadlineAndNeverEndsItAtOnce) {
  const Signalled sigterm{ExitCode::Terminated, "SIGTERM"};
  for (const Signalled& first : {kCtrlC, sigterm}) {
    Rig rig = stopped_by(first);
    rig.give(0, sigterm);
    rig.run(kScript.save_timeout - 1s);
    rig.give(0, sigterm);
    EXPECT_EQ(exit_of(rig, 0), std::nullopt);
    rig.run(2s);
    EXPECT_EQ(exit_of(rig, 0), first.exit_code);
  }
}

TEST(AgentTest, AnotherHostWaitsForItsMainScriptUnlessTheEndIsForced) {
  for (const bool is_forced : {false, true}) {
    Rig rig = training(2);
    for (const std::uint32_t rank : {0U, 1U}) rig.end(0, worker(rank), 143);
    ASSERT_EQ(rig.map(0).main_worker, 2U);
    rig.give(0, kCtrlC);
    rig.run(1s);
    is_forced ? rig.give(0, kCtrlC) : stop_coordinator(rig, ExitCode::Interrupted);
    rig.give(1, Signalled{ExitCode::Terminated, "a scheduler signals all nodes"});
    rig.run(60s);
    EXPECT_EQ(exit_of(rig, 0), ExitCode::Interrupted);
    EXPECT_EQ(exit_of(rig, 1).has_value(), is_forced);
  }
}

TEST(AgentTest, ARunFailsIfItsMainWorkerIsLostAfterTheOthersHaveLeftTheirLoop) {
  Rig rig = training(3, {.is_script = true, .engine = core::Engine::Lockstep});
  rig.hosts[0].is_off = true;
  rig.run(6s);
  const HostId leader = rig.map(1).leader;
  rig.say(leader, worker(2 * leader), ScriptEnded{});
  rig.end(leader, worker(2 * leader), 0);
  rig.say(leader, kCoordinator, ModelSaved{true, "/there"});
  rig.end(leader, kCoordinator, 0);
  for (const HostId id : {1U, 2U}) {
    ASSERT_EQ(exit_of(rig, id), ExitCode::Failed);
    EXPECT_TRUE(rig.hosts[id].exit->is_script_cut_short);
    EXPECT_THAT(rig.hosts[id].exit->error->what, HasSubstr("the main worker was lost"));
  }
}

TEST(AgentTest, AHostWhoseScriptsHaveEndedDoesNotEndWellWithoutTheMainScript) {
  Rig rig = training(2, {.is_script = true, .engine = core::Engine::Lockstep});
  for (const std::uint32_t rank : {2U, 3U}) rig.end(1, worker(rank), 0);
  rig.run(60s);
  rig.hosts[0].is_off = true;
  rig.run(30s);
  ASSERT_EQ(exit_of(rig, 1), std::nullopt);
  rig.end(1, kCoordinator, 0);
  EXPECT_EQ(exit_of(rig, 1), ExitCode::Failed);
}

TEST(AgentTest, ALostShardRollsBackUntilTheBudgetIsUsedUp) {
  Options options = kScript;
  options.restarts = 1;
  Rig rig = training(1, options);
  rig.end(0, server_node(0), 0, 11);
  rig.run(3s);
  EXPECT_TRUE(rig.find(0, kCoordinator)->spawn.coordinator.rolls_back);
  rig.end(0, server_node(0), 0, 11);
  EXPECT_FALSE(told<core::ProcessDied>(rig.find(0, kCoordinator)).at(0).returns);
  rig.end(0, kCoordinator, 4);
  EXPECT_EQ(rig.hosts[0].exit.value().culprit, server_node(0));
}

TEST(AgentTest, OthersGoOnSoonAfterTheFirstHostIsSwitchedOff) {
  Rig rig = training(3);
  const ClusterMap before = rig.map(0);
  const ChildId script = rig.find(1, worker(2))->spawn.child;
  rig.hosts[0].is_off = true;
  rig.run(5s);
  const HostId leader = rig.map(1).leader;
  ASSERT_NE(leader, 0U);
  EXPECT_TRUE(rig.find(leader, kCoordinator)->spawn.coordinator.rolls_back);
  EXPECT_EQ(rig.map(1).generation, before.generation + 1);
  EXPECT_THAT(rig.map(1).shards, ElementsAre(leader));
  EXPECT_EQ(rig.find(1, worker(2))->spawn.child, script);

  rig.say(leader, worker(2 * leader), ActsAsMain{});
  rig.say(leader, worker(2 * leader), ScriptEnded{});
  ASSERT_TRUE(rig.map(leader).stopping);
  rig.end(leader, worker(2 * leader), 0);
  rig.say(leader, kCoordinator, ModelSaved{true, "/there"});
  rig.end(leader, kCoordinator, 0);
  EXPECT_THAT(rig.hosts[3 - leader].screen,
              HasSubstr(cat("the model is on host", leader, " (at", leader, "), in /there")));
  EXPECT_EQ(exit_of(rig, 1), ExitCode::Ok);
  EXPECT_EQ(exit_of(rig, 2), ExitCode::Ok);
  EXPECT_TRUE(rig.hosts[leader].exit->has_finished);
  EXPECT_FALSE(rig.hosts[3 - leader].exit->has_finished) << "it cannot know how the script ends";
}

// Lets a coordinator that is asked to move the servers write its checkpoint, and end.
bool finish_move(Rig& rig, HostId leader) {
  const Rig::Process* const coordinator = rig.find(leader, kCoordinator);
  if (coordinator == nullptr || told<core::StopRequested>(coordinator).empty()) return false;
  if (!told<core::StopRequested>(coordinator).back().stays) return false;
  rig.say(leader, kCoordinator, core::Stop{.successor = core::Successor::Generation});
  rig.end(leader, kCoordinator, 0);
  return true;
}

TEST(AgentTest, HostsAndTheirLeaderLeaveWithoutLosingAShard) {
  Rig rig = training(4);
  rig.hosts[0].is_off = true;
  rig.run(8s);
  std::uint64_t generation = rig.map(1).generation;
  const HostId first = rig.map(1).leader;
  const HostId stays = first == 1 ? 2 : 1;
  for (const HostId leaves : {first, 6 - first - stays}) {
    rig.give(leaves, kCtrlC);
    for (int i = 0; i < 8; ++i) {
      if (finish_move(rig, rig.map(stays).leader)) {
        ++generation;
        EXPECT_NE(rig.find(rig.map(stays).leader, kCoordinator), nullptr);
        EXPECT_TRUE(leaves != first || rig.map(stays).leader == first) << "it has the checkpoint";
      }
      rig.run(1s);
    }
    EXPECT_EQ(exit_of(rig, leaves), ExitCode::Interrupted);
  }
  EXPECT_EQ(rig.map(stays).generation, generation);
  EXPECT_FALSE(rig.map(stays).stopping);
  rig.give(stays, kCtrlC);
  EXPECT_TRUE(rig.map(stays).stopping) << "the last host saves the model";
}

const Options kScheduled{.is_script = true, .is_scheduled = true, .engine = core::Engine::Lockstep};
const Signalled kSigterm{ExitCode::Terminated, "SIGTERM"};

TEST(AgentTest, AnEvictedFirstHostHandsOverEvenIfItsScriptExitsAtTheSignal) {
  for (const std::uint32_t hosts : {2U, 3U}) {
    Rig rig = training(hosts, kScheduled);
    rig.give(0, kSigterm);
    rig.say(0, worker(0), ScriptEnded{});
    rig.end(0, worker(0), 0);
    rig.run(10s);
    EXPECT_EQ(exit_of(rig, 0), ExitCode::Terminated);
    EXPECT_FALSE(rig.map(1).stopping);
    EXPECT_NE(rig.map(1).leader, kFirstHost);
    EXPECT_GE(rig.map(1).main_worker, 2U);
  }
}

TEST(AgentTest, ACancelledJobStopsWithoutAHandoverInAnyOrderOfItsSignals) {
  std::vector<HostId> order{0, 1, 2};
  do {
    Rig rig = training(3, kScheduled);
    for (const HostId host : order) {
      EXPECT_FALSE(rig.map(0).stopping);
      rig.give(host, kSigterm);
      rig.run(1s);
    }
    EXPECT_TRUE(rig.map(0).stopping);
    EXPECT_EQ(rig.map(0).leader, kFirstHost);
    EXPECT_EQ(rig.map(0).main_worker, 0U);
  } while (std::ranges::next_permutation(order).found);
}

TEST(AgentTest, ACancelledJobStopsAlthoughAHostHasJustDied) {
  Rig rig = training(3, kScheduled);
  rig.hosts[2].side = 1;
  rig.run(1s);
  for (const HostId host : {0U, 1U}) rig.give(host, kSigterm);
  rig.run(3s);
  EXPECT_TRUE(rig.map(0).stopping);
}

TEST(AgentTest, AScheduledRunStopsAtCtrlCOrIfItsFirstHostCannotHandOver) {
  const auto stops = [](Rig rig, const Signalled& signal) {
    rig.give(0, signal);
    return rig.map(0).stopping.has_value();
  };
  EXPECT_TRUE(stops(training(3, kScheduled), kCtrlC));
  EXPECT_TRUE(stops(training(3, {.is_scheduled = true, .trusts_all = false}), kSigterm));
  EXPECT_TRUE(stops(Rig({.is_resumed = true, .is_scheduled = true}, 3), kSigterm));
}

TEST(AgentTest, AHostThatIsCutOffSavesWaitsAndMayStopTheRunLater) {
  Rig rig = training(3);
  rig.hosts[0].side = 1;
  rig.run(60s);
  EXPECT_EQ(rig.find(0, kCoordinator), nullptr);
  EXPECT_EQ(told<core::SaveNow>(rig.find(0, worker(0))).size(), 1U);
  EXPECT_THAT(rig.hosts[0].screen, HasSubstr("press Ctrl+C, and resume the run"));
  rig.hosts[0].side = 0;
  rig.run(5s);
  const HostId leader = rig.map(0).leader;
  ASSERT_NE(leader, 0U);
  EXPECT_EQ(rig.map(0).find(0)->presence, Presence::Active);
  rig.give(0, kCtrlC);
  ASSERT_TRUE(rig.map(leader).stopping);
  rig.say(leader, kCoordinator, core::Stop{ExitCode::Interrupted, "Ctrl+C"});
  rig.say(leader, kCoordinator, ModelSaved{false, "/there"});
  rig.end(leader, kCoordinator, 130);
  EXPECT_EQ(exit_of(rig, 0), ExitCode::Interrupted);
  EXPECT_THAT(rig.hosts[0].exit->remote_model, HasSubstr(cat("/there on host", leader)));
  EXPECT_EQ(exit_of(rig, 3 - leader), ExitCode::Ok);
  EXPECT_THAT(rig.hosts[3 - leader].screen, HasSubstr("the run has stopped: Ctrl+C"));
}

TEST(AgentTest, AHostLeavesWhenItsWorkersAreLostButNotWhenTheyAreDismissed) {
  Rig rig = training(3, {.is_script = true, .engine = core::Engine::Lockstep});
  for (const std::uint32_t rank : {2U, 3U}) {
    rig.end(1, worker(rank), 1);
    rig.say(2, worker(rank + 2), core::Stop{.run_exit_code = ExitCode::Ok});
    rig.end(2, worker(rank + 2), 0);
  }
  rig.run(30s);
  EXPECT_EQ(exit_of(rig, 1), ExitCode::Failed);
  EXPECT_THAT(rig.hosts[1].screen, HasSubstr("because it has no workers left"));
  EXPECT_EQ(exit_of(rig, 2), std::nullopt);
  EXPECT_FALSE(rig.map(0).stopping);
  rig.hosts[0].is_off = true;
  rig.run(5s);
  EXPECT_EQ(exit_of(rig, 2), ExitCode::Ok) << "nobody takes over a run that is finished";
  EXPECT_THAT(rig.hosts[2].screen, HasSubstr("the run has ended"));
}

TEST(AgentTest, CtrlCWorksWithoutALeader) {
  Rig rig = training(3);
  for (const HostId id : {0U, 1U}) rig.hosts[id].side = static_cast<int>(id) + 1;
  rig.run(4s);
  for (const HostId id : {0U, 1U}) rig.give(id, kCtrlC);
  rig.run(10s);
  for (const HostId id : {0U, 1U}) {
    EXPECT_TRUE(told<core::StopRequested>(rig.find(id, worker(2 * id))).at(0).saves_cache);
    rig.end(id, worker(2 * id), 130);
    EXPECT_EQ(exit_of(rig, id), ExitCode::Interrupted);
  }
}

TEST(AgentTest, AHostWithoutAMajorityNamesTheSilentHostsAndGoesOnWhenTheyAnswer) {
  Rig rig = training(5);
  for (const HostId id : {2U, 3U, 4U}) rig.hosts[id].is_off = true;
  rig.run(40s);
  for (const HostId id : {0U, 1U}) {
    EXPECT_THAT(rig.hosts[id].agent->outage().value().silent, ElementsAre(2, 3, 4));
    EXPECT_THAT(rig.hosts[id].screen, HasSubstr("host3 (at3), host4 (at4) do not answer"));
    EXPECT_EQ(told<core::SaveNow>(rig.find(id, worker(2 * id))).size(), 1U);
  }
  const Time asked = rig.now;
  EXPECT_THAT(rig.ask(0, StopRun{}).error.value().what, HasSubstr("cannot reach a majority"));
  EXPECT_EQ(rig.now, asked);
  rig.hosts[2].is_off = false;
  rig.give(2, Tick{});
  rig.run(10s);
  EXPECT_FALSE(rig.hosts[0].agent->outage());
  EXPECT_THAT(rig.hosts[1].screen, HasSubstr("this machine trains on"));
}

TEST(AgentTest, AFrozenLeaderLosesItsLeaseAndBlamesNobody) {
  Rig rig = training(3);
  const Rig::Process* const coordinator = rig.find(0, kCoordinator);
  const auto lease = [&] { return told<core::LeaseRenewed>(coordinator).back().until; };
  rig.hosts[0].side = 1;
  rig.now += 60s;
  for (const HostId id : {0U, 1U, 2U}) rig.give(id, Tick{});
  rig.run(500ms);
  EXPECT_LT(lease(), rig.now - 50s);
  rig.hosts[0].side = 0;
  rig.run(1s);
  EXPECT_GT(lease(), rig.now);
  EXPECT_LT(lease(), rig.now + kScript.election_timeout);
  EXPECT_EQ(rig.map(0).leader, 0U);
  for (const Host& host : rig.map(0).hosts) EXPECT_EQ(host.presence, Presence::Active);
}

TEST(AgentTest, AFreezeCountsForTheTokenAndForTheTimeOfALoss) {
  Options options = kScript;
  options.token_lifetime = 50s;
  Rig rig = training(3, options);
  rig.now += 60s;
  for (const HostId id : {0U, 1U, 2U}) rig.give(id, Tick{});
  EXPECT_FALSE(rig.ask(0, Admit{Rig::offer("late"), "token"}).map);
  rig.run(1s);
  EXPECT_NE(rig.map(0).token, "token");
  const Time lost_at = rig.now;
  rig.end(0, kCoordinator, 0, kSigKill);
  rig.run(10s);
  const Rig::Process* const successor = rig.find(0, kCoordinator);
  ASSERT_NE(successor, nullptr);
  EXPECT_EQ(successor->spawn.coordinator.losses.at(0).at, lost_at);
}

TEST(AgentTest, TheOverruledOneOfTwoHostsStartsItsScriptsAgain) {
  Rig rig = training(2);
  const ChildId script = rig.find(1, worker(2))->spawn.child;
  rig.hosts[1].side = 1;
  rig.run(30s);
  ASSERT_NE(rig.find(1, kCoordinator), nullptr);
  rig.hosts[1].side = 0;
  rig.run(5s);
  EXPECT_EQ(rig.find(1, kCoordinator), nullptr);
  EXPECT_NE(rig.find(1, worker(2))->spawn.child, script);
  EXPECT_THAT(rig.hosts[1].screen, HasSubstr("has trained more"));
  EXPECT_EQ(rig.map(0).find(1)->presence, Presence::Active);
}

TEST(AgentTest, ARemovedHostNeverSeesTheNewTokenEvenIfItLeads) {
  Rig rig = training(4);
  EXPECT_TRUE(rig.ask(0, Remove{"host0"}).error);
  rig.hosts[0].is_off = true;
  rig.run(6s);
  const HostId leader = rig.map(1).leader;
  EXPECT_NE(rig.ask(leader, Remove{cat("host", leader)}).redirect, "");
  rig.run(10s);  // The owner does not follow the redirect.
  EXPECT_NE(rig.map(leader == 1 ? 2 : 1).token, "token");
  EXPECT_EQ(rig.map(leader).token, "token");
  EXPECT_EQ(exit_of(rig, leader), ExitCode::Failed);
}

TEST(AgentTest, ARequestThatWaitsForAnElectionCannotRemoveTheLastHost) {
  Rig rig = training(2);
  rig.hosts[0].is_off = true;
  rig.run(12s);
  EXPECT_THAT(rig.ask(1, Remove{"host1"}).error.value().what, HasSubstr("no other machine"));
}

TEST(AgentTest, ARemovedLeaderEndsEvenIfItsSuccessorIsLost) {
  Rig rig = training(2);
  rig.hosts[0].is_off = true;
  rig.run(20s);
  const HostId successor = rig.join(1, "2");
  rig.run(2s);
  rig.hosts[successor].is_off = true;
  rig.give(1, Asked{100, Remove{"host1"}});
  rig.run(60s);
  EXPECT_EQ(exit_of(rig, 1), ExitCode::Failed);
}

TEST(AgentTest, ARemovedHostCannotComeBackWithTheOldToken) {
  Rig rig = training(4);
  rig.give(0, Asked{100, Remove{"host3"}});
  EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("4"), "token"}).error) << "before the token changes";
  rig.run(5s);
  EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("4"), "token"}).error) << "after a long probe";
  EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("4"), rig.map(0).token}).map);
}

// Hosts are cut, switched off and told to leave, and their processes die, all at random.
TEST(AgentTest, CtrlCEndsEveryHostWhateverHasHappened) {
  for (std::uint64_t seed = 1; seed <= 8; ++seed) {
    Rng rng(seed);
    const auto count = static_cast<std::uint32_t>(2 + seed % 4);
    Rig rig = training(count);
    for (int i = 0; i < 25; ++i) {
      const auto id = static_cast<HostId>(rng.between(0, count - 1));
      const NodeId node{static_cast<Role>(rng.between(0, 3)),
                        static_cast<std::uint32_t>(rng.between(0, 2))};
      const auto what = rng.between(0, 19);
      if (what == 0) rig.hosts[id].is_off = true;
      if (what == 1) rig.give(id, kCtrlC);
      if (what == 2) rig.give(id, Asked{100U + static_cast<unsigned>(i), Remove{cat(id)}});
      if (what > 2 && what < 8) rig.hosts[id].side = static_cast<int>(rng.between(0, 1));
      if (what >= 8 && rig.find(id, node) != nullptr) rig.end(id, node, 0, 9);
      rig.run(std::chrono::milliseconds(rng.between(1, 8000)));
    }
    for (HostId id = 0; id < count; ++id) rig.give(id, kCtrlC);
    rig.trains = false;
    for (HostId id = 0; id < count; ++id) {
      for (int s = 0; !rig.hosts[id].is_off && !exit_of(rig, id); ++s) {
        rig.run(1s);
        for (HostId each = 0; each < count; ++each) {
          for (const std::uint32_t rank : {2 * each, 2 * each + 1}) {
            const Rig::Process* const script = rig.find(each, worker(rank));
            if (script && !told<core::StopRequested>(script).empty())
              rig.end(each, worker(rank), 130);
          }
          const Rig::Process* const coordinator = rig.find(each, kCoordinator);
          if (coordinator == nullptr || told<core::StopRequested>(coordinator).empty()) continue;
          rig.say(each, kCoordinator, core::Stop{ExitCode::Interrupted});
          if (rig.find(each, kCoordinator) != nullptr) rig.end(each, kCoordinator, 130);
        }
        ASSERT_LT(s, 60) << "seed " << seed << ", host " << id << ":\n" << rig.hosts[id].screen;
      }
    }
  }
}

TEST(AgentTest, HostsThatComeAndGoTouchNoServer) {
  Rig rig = training(1);
  const ChildId server = rig.find(0, server_node(0))->spawn.child;
  for (const char* const name : {"1", "2", "3"}) rig.join(0, name);
  EXPECT_EQ(rig.ask(0, Admit{Rig::offer("2"), "token"}).map->hosts.size(), 4U);
  rig.run(20s);
  rig.hosts[1].is_off = true;
  rig.run(40s);
  EXPECT_FALSE(finish_move(rig, 0));
  EXPECT_EQ(rig.find(0, server_node(0))->spawn.child, server);
}

TEST(AgentTest, MoreHostsGetShardsOnRequestByWayOfACheckpoint) {
  Rig rig = training(1, {.server_hosts = 3});
  for (const char* const name : {"1", "2", "3"}) rig.join(0, name);
  rig.run(20s);
  EXPECT_THAT(rig.map(0).shards, ElementsAre(0, 0, 0));
  EXPECT_TRUE(finish_move(rig, 0));
  EXPECT_THAT(rig.map(0).shards, ElementsAre(0, 1, 2));
}

TEST(AgentTest, ARunAdvisesMoreServerHostsOnlyIfTheMastersLinkIsItsLimit) {
  // Six workers on other hosts push and pull `bytes` each second, and compute for `busy`.
  const auto screen_after = [](std::uint64_t bytes, Duration busy) {
    Rig rig = training(1);
    for (const char* const name : {"1", "2", "3"}) {
      Offer offer = Rig::offer(name);
      offer.bytes_per_second = 600;
      rig.join(0, offer);
    }
    rig.stats.model.max_shards = 100;
    rig.stats.workers.resize(8);
    for (int second = 0; second < 60; ++second) {
      for (core::WorkerStats& each : rig.stats.workers) {
        each.pushed_bytes += bytes;
        each.busy += busy;
      }
      rig.stats.workers[6].busy = rig.stats.workers[7].busy = {};  // Their host is frozen.
      rig.stats.bytes.pulled = rig.stats.bytes.pushed += 8 * bytes;
      rig.run(1s);
    }
    return rig.hosts[0].screen;
  };
  const auto is_silent = testing::Not(HasSubstr("server_hosts"));
  EXPECT_THAT(screen_after(90, 400ms), HasSubstr("--set cluster.server_hosts=3"));
  EXPECT_THAT(screen_after(90, 900ms), is_silent) << "the workers hardly wait";
  EXPECT_THAT(screen_after(10, 400ms), is_silent) << "they wait for something else";
  EXPECT_THAT(screen_after(280, 400ms), is_silent) << "their own links are the limit";
}

TEST(AgentTest, RestartedAgentsDoNotUseUpTheRanks) {
  Rig rig = training(3);
  for (int i = 0; i < 4; ++i) {
    const Offer offer{.key = cat(i), .address = "the same", .workers = 1000};
    EXPECT_EQ(rig.ask(0, Admit{offer, "token"}).map->find_key(offer.key)->first_worker, 6U);
    rig.run(20s);
  }
}

TEST(AgentTest, AHostSpeaksOnlyForItself) {
  Options options = kScript;
  options.trusts_all = false;
  Rig rig = training(3, options);
  const ClusterMap before = rig.map(0);
  Rng rng(1);
  const auto below = [&](int end) { return static_cast<std::uint32_t>(rng.between(0, end - 1)); };
  for (std::uint64_t number = 1000; number < 1300; ++number) {
    HostReport report{.number = number, .term = before.stamp.term};
    report.workers = {{{static_cast<Role>(below(4)), below(7)}, WorkerReport::State::Gone, number}};
    report.servers = {{.index = below(3), .generation = before.generation, .death = Death{1}}};
    report.script_end = report.stop = RunEnd{static_cast<ExitCode>(below(256)), "a lie"};
    rig.give(0, Heard{1, report});
  }
  EXPECT_EQ(rig.map(0), before);
  const std::vector<core::ProcessDied> deaths = told<core::ProcessDied>(rig.find(0, kCoordinator));
  EXPECT_FALSE(deaths.empty());
  for (const core::ProcessDied& died : deaths) EXPECT_EQ(before.host_of(died.node), 1U);
}

TEST(AgentTest, ALeaderThatLiesStartsNoFurtherProcessesAndKeepsTheOwner) {
  using Lie = void (*)(ClusterMap&);
  const Lie lies[] = {[](ClusterMap& map) { map.find(1)->offer.workers = 4; },
                      [](ClusterMap& map) { map.owner_key = "the liar"; },
                      [](ClusterMap& map) { map.shards.assign(2, 1); }};
  for (const Lie lie : lies) {
    Rig rig = training(2);
    const std::size_t started = rig.hosts[1].children.size();
    ClusterMap forged = rig.map(1);
    ++forged.stamp.version;
    lie(forged);
    rig.give(1, Heard{0, Append{forged.stamp.term, forged, forged.stamp}});
    EXPECT_EQ(rig.hosts[1].children.size(), started);
    EXPECT_EQ(rig.map(1).owner_key, "owner");
  }
}

TEST(AgentTest, AnUntrustedHostBringsFewWorkers) {
  Rig rig({.trusts_all = false});
  EXPECT_TRUE(rig.ask(0, Admit{{.key = "many", .workers = 17}, "token"}).error);
  EXPECT_TRUE(rig.ask(0, Admit{{.key = "few", .workers = 16}, "token"}).map);
}

TEST(AgentTest, AHostThatIsGoneNeverLearnsTheTokenAfterARevocation) {
  for (const std::uint32_t count : {2U, 3U, 4U}) {
    for (const bool is_lost : {false, true}) {
      SCOPED_TRACE(cat(count, " hosts, lost: ", is_lost));
      Rig rig = training(count, {.is_script = true, .engine = core::Engine::Lockstep});
      if (!is_lost) rig.give(1, kCtrlC);
      rig.hosts[1].side = 1;
      rig.run(20s);
      EXPECT_EQ(rig.map(0).token, "token") << "a host may join again after a reboot";
      const Reply reply = rig.ask(0, Revoke{});
      ASSERT_TRUE(reply.map);
      rig.hosts[1].side = 0;
      rig.run(10s);
      EXPECT_EQ(rig.map(1).token, "token");
      EXPECT_EQ(rig.map(0).hosts.size(), count - 1);
      EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("1"), "token"}).error);
      EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("new"), reply.map->token}).map);
    }
  }
}

TEST(AgentTest, AnExpiredTokenAdmitsNobodyButTheHostsStay) {
  Options options{.is_script = true, .engine = core::Engine::Lockstep};
  options.token_lifetime = 60s;
  Rig rig = training(3, options);
  rig.hosts[1].side = 1;
  rig.run(30s);
  EXPECT_EQ(rig.map(0).token, "token");
  rig.run(31s);
  EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("late"), "token"}).error);
  rig.hosts[1].side = 0;
  rig.run(10s);
  EXPECT_EQ(rig.map(0).find(1)->presence, Presence::Active);
  const std::string second = rig.map(1).token;
  EXPECT_TRUE(rig.ask(0, Admit{Rig::offer("new"), second}).map);
  rig.run(60s);
  EXPECT_NE(rig.map(0).token, second);
  EXPECT_EQ(rig.map(0).token.substr(0, 8), second.substr(0, 8));
  rig.ask(0, Revoke{});
  EXPECT_NE(rig.map(0).token.substr(0, 8), second.substr(0, 8));
}

}  // namespace agent_test
}  // namespace paceline::cluster
