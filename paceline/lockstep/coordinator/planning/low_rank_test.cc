#include "paceline/lockstep/coordinator/planning/low_rank.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::low_rank_test {

using LowRankTest = PartsTest;

TEST_F(LowRankTest, ADeclinedTaskDoesNotEraseWhatAReadingHasFound) {
  Job wide({.tensors = {{"w", {1000, 1000}}}, .units = 12}, run);
  const Candidate near{.id = kMain, .time = sync::StepTime{0, 0.01}, .capacity = 12};
  const Candidate far{.id = kSecond, .link = {0.01, 1e-6}, .is_remote = true};
  LowRank low_rank(run, wide);
  low_rank.take(protocol::Projection{.entries = {{1, {1}}}, .has_low_rank = true});
  low_rank.take(protocol::Projection{});
  low_rank.end_round(true, std::vector{near, far});
  EXPECT_NE(run.stats.lockstep->advice.find("--code lowrank"), std::string::npos);
}

}  // namespace paceline::core::lockstep::low_rank_test
