// BSP's list of batches, and ASP's absence of one.
#include "paceline/sync/bsp.h"

#include <map>
#include <optional>
#include <set>

#include <gmock/gmock.h>

#include "paceline/base/random.h"
#include "paceline/sync/asp.h"
#include "tests/fixtures/sync/testing.h"

namespace paceline::sync {
namespace bsp_test {

using namespace testing;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

TEST(BSPTest, AppliesOneMeanInWorkerOrderWhenTheLastPushIsThere) {
  BSP bsp;
  for (std::uint32_t w : {0U, 1U, 2U}) EXPECT_EQ(bsp.step(join(w)).release, workers({w}));
  EXPECT_THAT(bsp.step(push(2, 0)).apply, IsEmpty());
  EXPECT_THAT(bsp.step(push(0, 0)).release, IsEmpty());
  const Decision barrier = bsp.step(push(1, 0));
  EXPECT_THAT(barrier.apply, ElementsAre(Apply{{id(0, 0), id(1, 0), id(2, 0)}}));
  EXPECT_EQ(barrier.release, workers({0, 1, 2}));
  EXPECT_THAT(barrier.reason, HasSubstr("superstep 1"));
  EXPECT_THAT(bsp.step(push(0, 1)).reason, HasSubstr("superstep 2 has 1 of 3"));
}

TEST(BSPTest, WhoeverWaitsComputesTheBatchOfAWorkerThatIsAway) {
  BSP bsp;
  for (std::uint32_t w : {0U, 1U, 2U}) bsp.step(join(w));
  bsp.step(push(1, 0));
  EXPECT_EQ(bsp.step(away(0)).release, workers({1}));
  bsp.step(push(2, 0));
  const Decision barrier = bsp.step(push(1, 1));
  EXPECT_THAT(barrier.apply, ElementsAre(Apply{{id(1, 0), id(1, 1), id(2, 0)}}));
  EXPECT_EQ(barrier.release, workers({1, 2}));
  // In the next superstep too: the first to be ready takes it.
  EXPECT_EQ(bsp.step(push(2, 1)).release, workers({2}));
}

TEST(BSPTest, AWorkerThatReturnsTakesAMissingBatchOrWaits) {
  BSP bsp;
  bsp.step(join(0));
  bsp.step(join(1));
  bsp.step(away(0));
  EXPECT_EQ(bsp.step(join(0)).release, workers({0}));
  bsp.step(push(0, 0));
  bsp.step(away(0));
  EXPECT_THAT(bsp.step(join(0)).release, IsEmpty());  // its push counts, and worker 1 computes
  EXPECT_EQ(bsp.step(push(1, 0)).release, workers({0, 1}));
}

TEST(BSPTest, TheListGetsShorterOnlyWhenAWorkerIsGivenUp) {
  BSP bsp;
  for (std::uint32_t w : {0U, 1U, 2U}) bsp.step(join(w));
  bsp.step(push(0, 0));
  bsp.step(away(0));
  bsp.step(away(1));
  EXPECT_EQ(bsp.step(push(2, 0)).release, workers({2}));
  EXPECT_THAT(bsp.step(leave(1)).apply, IsEmpty());  // two pushes are there, worker 2 computes
  const Decision barrier = bsp.step(push(2, 1));
  EXPECT_THAT(barrier.apply, ElementsAre(Apply{{id(0, 0), id(2, 0), id(2, 1)}}));
  EXPECT_THAT(bsp.step(push(2, 2)).release, workers({2}));
  const Decision alone = bsp.step(leave(0));
  EXPECT_THAT(alone.apply, IsEmpty());
  EXPECT_EQ(bsp.step(push(2, 3)).apply.size(), 1U);
}

TEST(BSPTest, GivingUpAWorkerMakesTheBarrierThatWaitedForIt) {
  BSP bsp;
  bsp.step(join(0));
  bsp.step(join(1));
  bsp.step(push(0, 0));
  bsp.step(away(0));
  bsp.step(away(1));
  const Decision barrier = bsp.step(leave(1));
  EXPECT_THAT(barrier.apply, ElementsAre(Apply{{id(0, 0)}}));
  EXPECT_THAT(barrier.release, IsEmpty());
}

TEST(BSPTest, WhenTheLastWorkerLeavesWhatWaitsIsApplied) {
  BSP bsp;
  for (std::uint32_t w : {0U, 1U, 2U, 3U}) bsp.step(join(w));
  bsp.step(push(0, 0));
  bsp.step(away(2));
  bsp.step(away(3));
  bsp.step(leave(0));
  const Decision last = bsp.step(leave(1));
  EXPECT_THAT(last.apply, ElementsAre(Apply{{id(0, 0)}}));
  EXPECT_THAT(last.release, IsEmpty());
  EXPECT_EQ(bsp.step(join(2)).release, workers({2}));
}

TEST(BSPTest, AWorkerThatComesAndGoesAddsNoMorePushesThanThereAreBatches) {
  BSP bsp;
  bsp.step(join(0));
  bsp.step(join(1));
  for (Step step = 0; step < 9; ++step) {
    bsp.step(push(0, step));
    bsp.step(leave(0));
    bsp.step(join(0));
  }
  EXPECT_EQ(bsp.step(push(1, 0)).apply, (std::vector<Apply>{{{id(0, 0), id(1, 0)}}}));
}

// ---- any deaths that are repaired leave each superstep its batches ----

// What a coordinator does: it gives out batches, first those that came back. A worker for which
// none is left leaves, and joins again when one comes back.
class Batches {
 public:
  Batches(std::uint32_t workers, std::uint64_t batches) : batches_(batches) {
    for (std::uint32_t w = 0; w < workers; ++w) tell(Joined{WorkerId{w}});
  }

  void push(WorkerId worker) {
    const PushId push{worker, 1, pushed_.size() + supersteps.size() * 1000};
    pushed_[push] = computing.extract(worker).mapped();
    tell(Pushed{push});
  }
  void die(WorkerId worker) {
    if (auto lease = computing.extract(worker)) returned_.insert(lease.mapped());
    waiting.erase(worker);
    away.insert(worker);
    tell(Left{worker, true});
    while (!returned_.empty() && !drained_.empty()) {
      const WorkerId recalled = drained_.extract(drained_.begin()).value();
      waiting.insert(recalled);
      tell(Joined{recalled});
    }
  }
  void come_back(WorkerId worker) {
    away.erase(worker);
    waiting.insert(worker);
    tell(Joined{worker});
  }

  std::map<WorkerId, std::uint64_t> computing;  // and which batch
  std::set<WorkerId> waiting;
  std::set<WorkerId> away;
  std::vector<std::vector<std::uint64_t>> supersteps;  // batches of each update

 private:
  void tell(decltype(Event::what) what) {
    const auto* pushed = std::get_if<Pushed>(&what);
    if (pushed != nullptr) waiting.insert(pushed->push.worker);
    const Decision decision = bsp_.step({{}, what});
    for (const Apply& apply : decision.apply) {
      auto& superstep = supersteps.emplace_back();
      for (const PushId& push : apply.pushes) superstep.push_back(pushed_.at(push));
      std::ranges::sort(superstep);
    }
    for (const WorkerId worker : decision.release) {
      waiting.erase(worker);
      if (!returned_.empty()) {
        computing[worker] = returned_.extract(returned_.begin()).value();
      } else if (next_ < batches_) {
        computing[worker] = next_++;
      } else {
        drained_.insert(worker);
      }
    }
    for (const WorkerId worker : decision.release) {
      if (drained_.contains(worker)) tell(Left{worker});
    }
  }

  BSP bsp_;
  std::uint64_t batches_;
  std::uint64_t next_ = 0;
  std::set<std::uint64_t> returned_;
  std::set<WorkerId> drained_;
  std::map<PushId, std::uint64_t> pushed_;
};

template <typename Set>
WorkerId any_of(const Set& set, Rng& rng) {
  const auto found = std::next(set.begin(), static_cast<std::ptrdiff_t>(rng.below(set.size())));
  if constexpr (requires { found->first; }) {
    return found->first;
  } else {
    return *found;
  }
}

TEST(BSPTest, DeathsThatAreRepairedChangeNoSuperstep) {
  for (std::uint64_t seed = 0; seed < 3000; ++seed) {
    Rng rng(seed);
    const auto n = static_cast<std::uint32_t>(rng.between(1, 5));
    const std::uint64_t count = rng.below(30) + n;
    std::vector<std::vector<std::uint64_t>> expected;
    for (std::uint64_t batch = 0; batch < count; ++batch) {
      if (batch % n == 0) expected.emplace_back();
      expected.back().push_back(batch);
    }
    Batches run(n, count);
    for (int i = 0; i < 2000 && run.supersteps.size() < expected.size(); ++i) {
      const std::uint64_t dice = rng.below(10);
      if (dice < 2 && !run.computing.empty()) {
        run.die(any_of(run.computing, rng));
      } else if (dice < 3 && !run.waiting.empty()) {
        run.die(any_of(run.waiting, rng));
      } else if (dice < 5 && !run.away.empty()) {
        run.come_back(any_of(run.away, rng));
      } else if (!run.computing.empty()) {
        run.push(any_of(run.computing, rng));
      }
    }
    ASSERT_EQ(run.supersteps, expected) << "seed " << seed << ", " << n << " workers";
  }
}

// However many are away, the run does not wait for them when no batch is left.
TEST(BSPTest, TheEndOfTheBudgetWaitsForNobodyWhoIsAway) {
  Batches run(4, 5);
  for (std::uint32_t w : {0U, 1U, 2U, 3U}) run.push(WorkerId{w});
  ASSERT_EQ(run.supersteps.size(), 1U);
  const WorkerId last = run.computing.begin()->first;
  run.push(last);
  EXPECT_EQ(run.supersteps.size(), 2U);

  Batches poor(4, 5);
  for (std::uint32_t w : {1U, 2U, 3U}) poor.die(WorkerId{w});
  for (int i = 0; i < 5; ++i) poor.push(WorkerId{0});
  EXPECT_EQ(poor.supersteps.size(), 2U);
}

TEST(ASPTest, AppliesAndReleasesAtOnce) {
  ASP asp;
  asp.step(join(0));
  asp.step(join(1));
  for (Step step = 0; step < 50; ++step) {
    const Decision decision = asp.step(push(1, step));
    EXPECT_THAT(decision.apply, ElementsAre(Apply{{id(1, step)}}));
    EXPECT_EQ(decision.release, workers({1}));
  }
  EXPECT_THAT(asp.step(leave(1)).reason, HasSubstr("worker 1 left"));
}

}  // namespace bsp_test
}  // namespace paceline::sync
