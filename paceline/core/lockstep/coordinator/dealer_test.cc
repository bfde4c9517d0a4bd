#include "paceline/core/lockstep/coordinator/dealer.h"

#include "tests/fixtures/core/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::dealer_test {

using namespace testing;

using DealerTest = PartsTest;

TEST_F(DealerTest, DealsEachMissingPositionOnce) {
  for (const auto deal : {&Dealer::split_batches, &Dealer::deal_batches}) {
    Dealer dealer(run, job);
    dealer.begin_at({.step = 2, .trained = {{0, 3}, {20, 4}}}, 0);
    std::vector<int> dealt(48);
    for (int i = 0; i < 5; ++i) {
      Round round;
      (dealer.*deal)(round, 4);
      for (const auto& [worker, share] : round.shares) {
        for (const auto& [step, range] : share.parts) {
          for (std::uint64_t k = 0; k < range.count; ++k) ++dealt.at(range.begin + k);
        }
      }
    }
    for (std::size_t k = 0; k < 48; ++k) EXPECT_EQ(dealt[k], (k >= 3 && k < 20) || k >= 24) << k;
  }
}

}  // namespace paceline::core::lockstep::dealer_test
