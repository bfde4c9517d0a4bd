#include "paceline/sync/shares.h"

#include <algorithm>
#include <limits>
#include <numeric>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::sync {
namespace shares_test {

constexpr double kNever = std::numeric_limits<double>::infinity();

// Tries every division. Returns when the last worker ends with the best one.
double best_seconds(std::uint64_t samples, std::uint64_t min_part,
                    std::span<const Capability> workers) {
  if (workers.empty()) return samples == 0 ? 0 : kNever;
  double best = best_seconds(samples, min_part, workers.subspan(1));
  for (std::uint64_t part = min_part; part <= std::min(samples, workers[0].capacity); ++part) {
    const double others = best_seconds(samples - part, min_part, workers.subspan(1));
    best = std::min(best, std::max(workers[0].time.of(part), others));
  }
  return best;
}

TEST(Shares, EndAsSoonAsTheBestOfAllDivisions) {
  for (std::uint64_t seed = 1; seed <= 2000; ++seed) {
    SCOPED_TRACE(seed);
    Rng rng(seed);
    const Batching batch{1 + rng.below(16), 1 + rng.below(5), 1 + rng.below(4)};
    std::vector<Capability> workers(1 + rng.below(4));
    for (Capability& worker : workers) {
      worker.time = {rng.chance(1, 2) ? 0 : 5 * rng.unit(),
                     rng.chance(1, 2) ? 1 : 0.1 + 3 * rng.unit()};
      worker.capacity = rng.chance(1, 2) ? batch.samples : rng.below(batch.samples + 1);
    }
    const std::uint64_t min_part = std::min(batch.min_part, batch.samples);
    const double best = best_seconds(batch.samples, min_part, workers);
    const std::optional<Shares> shares = divide(batch, workers);
    ASSERT_EQ(shares.has_value(), best != kNever);
    if (!shares) continue;
    bool has_whole_grains = batch.grain > 1;
    for (std::size_t w = 0; w < workers.size(); ++w) {
      const std::uint64_t part = shares->samples[w];
      ASSERT_TRUE(part == 0 || (part >= min_part && part <= workers[w].capacity));
      has_whole_grains = has_whole_grains && part % batch.grain == 0;
    }
    ASSERT_EQ(std::reduce(shares->samples.begin(), shares->samples.end()), batch.samples);
    ASSERT_EQ(shares->seconds, step_seconds(shares->samples, workers));
    ASSERT_LE(shares->seconds, best * (has_whole_grains ? 1.1 : 1) + 1e-9);
  }
}

TEST(Shares, AreWholeMicroBatchesIfThatCostsLittle) {
  const Capability workers[] = {{{0, 1}, 64}, {{0, 1.1}, 64}};
  EXPECT_EQ(divide({64, 1, 8}, workers)->samples, (std::vector<std::uint64_t>{32, 32}));
}

TEST(StepTimer, LearnsBothPartsAndFollowsTheSpeed) {
  StepTimer timer;
  const auto make_steps = [&](int count, std::uint64_t samples, double slowdown) {
    for (int i = 0; i < count; ++i)
      timer.observe(samples, slowdown * StepTime{0.02, 0.005}.of(samples));
  };
  make_steps(1, 32, 20);  // The first step warms up.
  make_steps(1, 32, 1);
  EXPECT_FALSE(timer.model());
  make_steps(1, 32, 1);
  EXPECT_NEAR(timer.model()->of(16), 0.09, 1e-9) << "with one size the fixed part is 0";
  make_steps(3, 8, 1);
  EXPECT_NEAR(timer.model()->fixed, 0.02, 1e-9);
  make_steps(1, 8, 3);
  EXPECT_NEAR(timer.model()->of(32), 0.18, 1e-9) << "one slow step changes nothing";
  make_steps(2, 8, 3);
  EXPECT_NEAR(timer.model()->of(32), 3 * 0.18, 1e-9);
}

TEST(StepTimer, SlowFirstStepsDoNotHideWhatAWholeBatchHasTaken) {
  StepTimer timer;
  for (const auto& [samples, seconds] : {std::pair(1U, 0.02), {128U, 0.128}, {20U, 0.02}}) {
    for (int i = 0; i < 3; ++i) timer.observe(samples, seconds);
  }
  EXPECT_NEAR(timer.model()->of(128), 0.128, 0.001);
}

TEST(StepTimer, DoesNotWanderWhenNoisyStepsChangeTheirSize) {
  Rng rng(1);
  StepTimer timer;
  for (std::uint64_t step = 0; step < 2000; ++step) {
    const std::uint64_t samples = step < 3 ? 1 : 9 + step / 4 % 3;
    timer.observe(samples, 0.005 * static_cast<double>(samples) * (0.7 + 0.6 * rng.unit()));
    if (step < 30) continue;
    ASSERT_NEAR(timer.model()->of(32), 0.16, 0.05) << step;
  }
}

}  // namespace shares_test
}  // namespace paceline::sync
