#include "paceline/core/lockstep/coordinator/barrier.h"

#include "paceline/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::barrier_test {

using namespace testing;

using BarrierTest = PartsTest;

TEST_F(BarrierTest, AWorkerThatReportsRoundsAheadCannotHoldTheRun) {
  const Replica copy{lead, payload_of(std::vector<float>(10))};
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
      run.remove(worker, std::nullopt);
      run.enroll(worker, script);
      run.roster.take(worker, at_step(10));
    }
    training.advance();
    EXPECT_EQ(sent_to<protocol::FetchReplica>(kMain).empty(), lingers);
  }
}

}  // namespace paceline::core::lockstep::barrier_test
