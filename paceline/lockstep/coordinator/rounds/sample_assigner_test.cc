#include "paceline/lockstep/coordinator/rounds/sample_assigner.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::sample_assigner_test {

using namespace core::testing;

using SampleAssignerTest = PartsTest;

TEST_F(SampleAssignerTest, AssignsEachMissingPositionOnce) {
  SampleAssigner assigner(run, job);
  assigner.begin_at({.step = 2, .trained = {{0, 3}, {20, 4}}}, 0);
  std::vector<int> assigned(48);
  for (int i = 0; i < 5; ++i) {
    Round round;
    assigner.split_batches(round, 4);
    for (const auto& [worker, share] : round.shares) {
      for (const auto& [step, range] : share.parts) {
        for (std::uint64_t k = 0; k < range.count; ++k) ++assigned.at(range.begin + k);
      }
    }
  }
  for (std::size_t k = 0; k < 48; ++k) EXPECT_EQ(assigned[k], (k >= 3 && k < 20) || k >= 24) << k;
}

}  // namespace paceline::lockstep::sample_assigner_test
