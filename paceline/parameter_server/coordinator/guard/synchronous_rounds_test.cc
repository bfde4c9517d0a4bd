#include "paceline/parameter_server/coordinator/guard/synchronous_rounds.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/sync/registry.h"

namespace paceline::parameter_server {
namespace synchronous_rounds_test {

TEST(SynchronousRounds, NoUpdateComesWhileAWorkerComputesAndNobodyIsStuck) {
  Rng rng(1);
  for (const std::uint64_t width : {1U, 2U, 100U}) {
    SynchronousRounds rounds(*sync::make_policy("asp").value(), width);
    std::set<WorkerId> computing;
    int updates = 0;
    for (Step step = 0; step < 3000; ++step) {
      const WorkerId worker{static_cast<std::uint32_t>(rng.below(4))};
      sync::Event event{Time{step}, sync::Joined{worker}};
      if (rng.chance(1, 8)) {
        event.what = sync::Left{worker};
        computing.erase(worker);
      } else if (computing.erase(worker) > 0) {
        event.what = sync::Pushed{{worker, 1, step}};
      }
      const sync::Decision decision = rounds.step(event);
      for (const sync::Apply& update : decision.apply) {
        ASSERT_THAT(computing, ::testing::IsEmpty());
        ASSERT_LE(update.pushes.size(), width);
        ++updates;
      }
      computing.insert(decision.release.begin(), decision.release.end());
      ASSERT_TRUE(rounds.check_progress());
    }
    EXPECT_GT(updates, 100);
  }
}

TEST(SynchronousRounds, WorkersThatTakeTurnsGetTheSameTime) {
  SynchronousRounds rounds(*sync::make_policy("dssp").value(), 1);
  EXPECT_TRUE(rounds.allows_takeovers());
  Time now{};
  WorkerId next = rounds.step({now, sync::Joined{{0}}}).release.at(0);
  rounds.step({now, sync::Joined{{1}}});
  std::vector<int> turns(2);
  for (Step step = 0; step < 100; ++step) {
    now += std::chrono::seconds(next.value == 0 ? 9 : 1);
    ++turns[next.value];
    next = rounds.step({now, sync::Pushed{{next, 1, step}}}).release.at(0);
  }
  EXPECT_THAT(turns, ::testing::ElementsAre(10, 90));
}

}  // namespace synchronous_rounds_test
}  // namespace paceline::parameter_server
