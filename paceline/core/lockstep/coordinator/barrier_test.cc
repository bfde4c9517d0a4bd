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

}  // namespace paceline::core::lockstep::barrier_test
