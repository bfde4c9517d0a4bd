#include "paceline/lockstep/coordinator/barrier/barrier.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::barrier_test {

using namespace core::testing;

class BarrierTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
  Membership members{run, replication};
  Rounds rounds{run, job, replication, members};
  Stragglers stragglers{run, job, replication};
  Scheduler scheduler{run, job, replication, members, rounds, stragglers};
  Barrier barrier{run, job, replication, members, rounds, scheduler};
};

TEST_F(BarrierTest, AWorkerThatReportsRoundsAheadCannotHoldTheRun) {
  const Replica copy{best, payload_of(std::vector<float>(10))};
  run.options.choose = [&](auto&&...) { return job.plan; };
  Training training(run, job.script, copy);
  training.receive(kThird, at_step(4, ~std::uint64_t{0}));
  training.advance();
  EXPECT_EQ(sent_to<protocol::Expelled>(kThird).size(), 1U);
}

TEST_F(BarrierTest, TheLastStepHasASnapshotOnlyIfNoOtherScriptStays) {
  protocol::Enroll script = job.script;
  script.last_step = 10;
  for (const bool lingers : {true, false}) {
    script.phase.lingers = lingers;
    Training training(run, script, std::nullopt);
    wait(std::chrono::seconds(1));
    for (const WorkerId worker : {kMain, kSecond, kThird}) {
      roster.remove(worker);
      enroll(worker, script);
      set_report(worker, at_step(10));
    }
    training.advance();
    EXPECT_EQ(sent_to<protocol::FetchReplica>(kMain).empty(), lingers);
  }
}

TEST_F(BarrierTest, NoRoundBeginsUntilAllItsWorkersHaveTheSameWeights) {
  run.options.choose = [&](auto&&...) { return job.plan; };
  set_report(kThird, at_step(4));
  barrier.advance();
  ASSERT_TRUE(replication.snapshots.take(kMain, {1, best}));
  replication.snapshots.take(kMain, {1}, payload_of(std::vector<float>(10)));
  for (int i = 0; i < 2; ++i) barrier.advance();
  EXPECT_TRUE(rounds.is_empty());
  EXPECT_EQ(sent_to<protocol::ReplicaOffer>(kThird).size(), 1U);
  set_report(kThird, at_step(5, run.progress.last_round()));
  barrier.advance();
  EXPECT_EQ(sent_to<protocol::Assign>(kThird).at(0).step, 5U);
}

}  // namespace paceline::lockstep::barrier_test
