#include "paceline/lockstep/planner/spread.h"

#include <gmock/gmock.h>

#include "paceline/lockstep/exchange/aggregator.h"
#include "paceline/lockstep/exchange/exchange.h"

namespace paceline::lockstep::spread_test {

using ::testing::Each;

// The model has 100 MB.
struct Spreading : ::testing::Test {
  void add(double megabits, bool has_aggregator = true) {
    const auto rank = static_cast<std::uint32_t>(workers.size());
    workers.push_back({.id = {rank}, .link = {1e-3, 8e-6 / megabits}, .is_remote = rank > 0});
    input.machines.push_back({.first_worker = rank, .workers = 1, .is_local = rank == 0});
    if (has_aggregator) input.machines.back().servers = {rank};
  }
  Spread chosen() { return spread(input, workers, {}).value(); }
  double seconds() { return exchange_seconds(input, workers, {}); }

  PlannerInput input{.float32_bytes = 1e8, .buckets = 24};
  std::vector<Candidate> workers;
};

TEST_F(Spreading, SimilarLinksGetEqualSlicesAndThePriceOfARing) {
  for (const double megabits : {100, 100, 100, 100, 100, 70, 130, 900}) add(megabits);
  EXPECT_THAT(chosen().slicing.slices, ::testing::AllOf(::testing::SizeIs(8), Each(1000)));
  EXPECT_NEAR(seconds(), 8 * 2 * 7.0 / 8, 0.01);
}

TEST_F(Spreading, ASlowHostAndOneThatNobodyReachesOwnNothing) {
  for (int i = 0; i < 6; ++i) add(100);
  add(100, false);
  add(30);
  EXPECT_EQ(chosen().owners.size(), 6U);
  EXPECT_NEAR(seconds(), 800.0 / 30, 0.01);
}

TEST_F(Spreading, TheCoordinatorKeepsATinyModel) {
  for (int i = 0; i < 8; ++i) add(100);
  input.float32_bytes = 1000;
  EXPECT_FALSE(spread(input, workers, {}));
}

TEST_F(Spreading, TheWindowIsAQuarterIfThatFitsAnAggregator) {
  for (int i = 0; i < 4; ++i) add(100);
  EXPECT_EQ(chosen().slicing.window, chosen().slicing.stripes / 4);
  input.float32_bytes = 3e10;
  EXPECT_EQ(chosen().slicing.window, kMaxWindow);
}

TEST_F(Spreading, AHostHasFewBucketsThatFitALargeModel) {
  for (const std::uint32_t rows : {2'500U, 500'000U}) {
    const Tensor tensors[] = {{.name = "weights", .shape = {rows, 10'000}}};
    input.float32_bytes = 4e4 * rows;
    const Spread local = within_host(input, {}).value();
    EXPECT_EQ(Layout(tensors).sliced(local.slicing).value().buckets(), rows > 2'500 ? 150U : 16U);
  }
  input.float32_bytes = 1e7;
  EXPECT_FALSE(within_host(input, {}));
}

}  // namespace paceline::lockstep::spread_test
