#include "paceline/lockstep/coordinator/fallbacks.h"

#include <gtest/gtest.h>

namespace paceline::lockstep::fallbacks_test {

TEST(FallbacksTest, ARunWaitsOnlyForMachinesThatCanHelp) {
  using enum StartStage;
  using enum WorkStage;
  using enum Fallback;
  struct Row {
    StartStage start;
    WorkStage work;
    std::vector<Fallback> fallbacks;
  };
  const std::vector<Row> rows = {
      {AwaitsMachine, Untrained, {AwaitStartup}},
      {AwaitsWorkers, Untrained, {AwaitLostMachine, AwaitStartup}},
      {AwaitsWorkers, FirstTraining, {AwaitReboot, AwaitLostMachine, AwaitStartup}},
      {AwaitsWorkers, Complete, {AwaitStartup}},
      {AwaitsNobody, Untrained, {AwaitLostMachine, Fail}},
      {AwaitsNobody, FirstTraining, {AwaitReboot, AwaitLostMachine, Fail}},
      {AwaitsNobody, LaterTraining, {AwaitLostMachine, Fail}},
      {AwaitsNobody, NeedsResult, {AwaitLostMachine, Fail}},
      {AwaitsNobody, Stopping, {Fail}},
      {AwaitsNobody, Complete, {Succeed}},
  };
  for (const Row& row : rows)
    EXPECT_EQ(fallbacks_for(row.start, row.work), row.fallbacks) << "row " << &row - rows.data();
}

}  // namespace paceline::lockstep::fallbacks_test
