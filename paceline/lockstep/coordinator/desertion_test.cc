#include "paceline/lockstep/coordinator/desertion.h"

#include <gtest/gtest.h>

namespace paceline::lockstep::desertion_test {

TEST(DesertionTest, ARunWaitsOnlyForMachinesThatCanHelp) {
  using enum StartStage;
  using enum WorkStage;
  using enum Remedy;
  struct Row {
    StartStage start;
    WorkStage work;
    std::vector<Remedy> remedies;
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
    EXPECT_EQ(remedies_for(row.start, row.work), row.remedies) << "row " << &row - rows.data();
}

}  // namespace paceline::lockstep::desertion_test
