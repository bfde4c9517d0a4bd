#include "paceline/cluster/main_worker.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/cluster/restarts.h"
#include "tests/fixtures/cluster/testing.h"

namespace paceline::cluster {
namespace main_worker_test {

using namespace std::chrono_literals;
using testing::HasSubstr;
using Kind = ScriptRaised::Kind;

// Each host has two workers.
Rig training(std::uint32_t hosts, bool trusts_all = true) {
  Rig rig({.is_script = true, .engine = core::Engine::Lockstep, .trusts_all = trusts_all}, hosts);
  rig.trains = true;
  rig.run(2s);
  return rig;
}

void say(Rig& rig, std::uint32_t rank, Event event) {
  rig.say(rank / 2, worker_node({rank}), std::move(event));
}

void end(Rig& rig, std::uint32_t rank, int exit_code, int signal = 0) {
  rig.end(rank / 2, worker_node({rank}), exit_code, signal);
  rig.run(5s);
}

void count(Rig& rig, const std::vector<bool>& is_right) {
  for (std::uint32_t rank = 0; rank < is_right.size(); ++rank)
    say(rig, rank, LoopCounted{is_right[rank]});
}

RunEnd stop_of(Rig& rig) { return rig.map(0).stopping.value_or(RunEnd{ExitCode::Bug, "none"}); }

TEST(MainWorkerTest, AScriptWithTheRightCountSucceedsADeadMainScript) {
  Rig rig = training(2);
  say(rig, 0, LoopCounted{true});
  say(rig, 1, LoopCounted{false});
  say(rig, 3, LoopCounted{true});
  end(rig, 0, 0, kSigKill);
  EXPECT_EQ(rig.map(0).main_worker, 3U);
  EXPECT_FALSE(rig.map(0).stopping);
  EXPECT_FALSE(rig.find(0, worker_node({0}))->spawn.is_main);
}

TEST(MainWorkerTest, TheRunStopsWhenTheLastSuccessorFindsItsCountWrong) {
  Rig rig = training(1);
  count(rig, {true, true});
  end(rig, 0, 0, kSigKill);
  ASSERT_FALSE(rig.map(0).stopping);
  say(rig, 1, LoopCounted{false});
  EXPECT_EQ(stop_of(rig), end_without_count());
}

TEST(MainWorkerTest, TheRunStopsIfTheMainHostIsLostWithTheOnlyRightCount) {
  Rig rig = training(3);
  count(rig, {true, true, false, false, false, false});
  rig.hosts[0].is_off = true;
  rig.run(10s);
  EXPECT_EQ(rig.map(1).stopping, end_without_count());
}

TEST(MainWorkerTest, AMainScriptStartsAgainIfItKeepsNoCountOrWasShortOfMemory) {
  for (const bool counts : {false, true}) {
    Rig rig = training(1);
    if (counts) {
      count(rig, {true, false});
      say(rig, 0, OutOfMemory{8});
    }
    end(rig, 0, 0, kSigKill);
    EXPECT_FALSE(rig.map(0).stopping);
    const Spawn& spawn = rig.find(0, worker_node({0}))->spawn;
    EXPECT_TRUE(spawn.is_main && spawn.is_late);
  }
}

// The main worker is worker 2, and its host has left while it saves.
Rig leaving() {
  Rig rig = training(3);
  for (const std::uint32_t rank : {0U, 1U}) end(rig, rank, to_int(ExitCode::Terminated));
  say(rig, 2, ActsAsMain{});
  for (const std::uint32_t rank : {3U, 4U, 5U}) say(rig, rank, ScriptFinished{});
  rig.give(1, Signalled{ExitCode::Terminated, "SIGTERM"});
  rig.run(30s);
  return rig;
}

TEST(MainWorkerTest, AScriptThatFinishesOnALeavingHostEndsTheRunWell) {
  Rig rig = leaving();
  ASSERT_EQ(rig.map(0).main_worker, 2U);
  rig.end(0, kCoordinator, 0);
  ASSERT_FALSE(rig.hosts[0].exit) << "the script may still be lost";
  say(rig, 2, ScriptFinished{});
  rig.run(5s);
  EXPECT_EQ(rig.hosts[0].exit.value_or(Exit{ExitCode::Bug}).exit_code, ExitCode::Ok);
}

TEST(MainWorkerTest, AScriptThatExitsAtTheSignalOfItsLeavingHostHasNotFinished) {
  Rig rig = leaving();
  end(rig, 2, 0);
  EXPECT_NE(stop_of(rig).exit_code, ExitCode::Ok);
}

TEST(MainWorkerTest, OnlyAFaultOfTheScriptItselfStopsTheRun) {
  struct Case {
    std::uint32_t rank;
    Kind kind;
    bool trusts_all;
    bool stops;
  };
  for (const Case& each :
       {Case{1, Kind::AtStart, false, true}, Case{1, Kind::Refusal, false, true},
        Case{1, Kind::Other, true, false}, Case{2, Kind::AtStart, true, false},
        Case{2, Kind::Refusal, true, true}, Case{2, Kind::Refusal, false, false}}) {
    Rig rig = training(2, each.trusts_all);
    say(rig, each.rank, ScriptRaised{each.kind, "the reason"});
    end(rig, each.rank, 1);
    EXPECT_EQ(stop_of(rig).why.ends_with("the reason"), each.stops);
    const std::vector<ScriptFailure> known = rig.hosts[0].agent->script_failures();
    ASSERT_EQ(known.size(), 1U);
    EXPECT_EQ(known.front().node.index, each.rank);
  }
}

TEST(MainWorkerTest, AScriptThatCannotStartASecondTimeDoesNotStopTheRun) {
  Rig rig = training(1);
  end(rig, 1, 0, kSigKill);
  say(rig, 1, ScriptRaised{Kind::AtStart, "the folder exists"});
  end(rig, 1, 1);
  EXPECT_FALSE(rig.map(0).stopping);
}

TEST(MainWorkerTest, ARefusalBesideTheMainScriptStopsTheRunOnceThatScriptHasItsLoop) {
  Rig rig({.is_script = true, .engine = core::Engine::Lockstep});
  say(rig, 1, WorkerRefused{"its data differs"});
  end(rig, 1, 4);
  ASSERT_FALSE(rig.map(0).stopping);
  say(rig, 0, ScriptEnded{});
  EXPECT_THAT(stop_of(rig).why, HasSubstr("worker 1: its data differs"));
}

}  // namespace main_worker_test
}  // namespace paceline::cluster
