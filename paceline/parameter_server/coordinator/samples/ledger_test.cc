#include "paceline/parameter_server/coordinator/samples/ledger.h"

#include <cstdint>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::parameter_server {
namespace ledger_test {

constexpr WorkerId kOne{1};
constexpr WorkerId kTwo{2};

Batch lease(Ledger& ledger, std::uint64_t size = 10, WorkerId worker = kOne) {
  return ledger.lease(worker, size, 2 * size, true).value_or(Batch{});
}

TEST(Ledger, LeasesInOrderAndWhatCameBackFirst) {
  Ledger ledger(45);
  std::vector<Batch> batches;
  for (std::uint64_t i = 0; i < 4; ++i) {
    batches.push_back(lease(ledger));
    EXPECT_EQ(batches[i].begin, 10 * i);
  }
  ledger.give_back(batches[2]);
  ledger.give_back(batches[1]);
  EXPECT_EQ(lease(ledger).begin, 10U);
  EXPECT_EQ(lease(ledger, 4).begin, 20U) << "a worker with smaller batches takes a part";
  EXPECT_EQ(lease(ledger).begin, 24U);
  EXPECT_EQ(lease(ledger).count, 5U) << "the last one is short";
  EXPECT_FALSE(ledger.has_free_for(kOne, true));
  EXPECT_FALSE(ledger.lease(kOne, 1, 1, true).has_value());
}

TEST(Ledger, SaysHowManySamplesASuperstepWasPlannedToHave) {
  Ledger ledger(33);
  EXPECT_EQ(lease(ledger).planned, 20U);
  const Batch second = lease(ledger);
  EXPECT_EQ(second.planned, 20U);
  ledger.give_back(second);
  EXPECT_EQ(ledger.lease(kOne, 10, 13, true)->planned, 20U) << "the same superstep";
  EXPECT_EQ(ledger.lease(kOne, 10, 13, true)->planned, 13U);
  EXPECT_EQ(lease(ledger).planned, 13U);
  Ledger other(100);
  lease(other);
  other.begin_superstep();
  EXPECT_EQ(other.lease(kOne, 10, 30, true)->planned, 30U);
}

TEST(Ledger, WhatOneWorkerCannotComputeAnotherTriesOnce) {
  Ledger ledger(20);
  const Batch first = lease(ledger);
  EXPECT_FALSE(ledger.failed(first, kOne));
  EXPECT_EQ(lease(ledger).begin, 10U) << "not the same again";
  EXPECT_FALSE(ledger.has_free_for(kOne, true));
  EXPECT_TRUE(ledger.has_free_for(kOne, false)) << "it is alone";
  const Batch again = lease(ledger, 10, kTwo);
  EXPECT_EQ(again.begin, 0U);
  EXPECT_TRUE(ledger.failed(again, kTwo));
  EXPECT_EQ(ledger.skipped_count(), 10U);
  EXPECT_FALSE(ledger.is_done());
}

TEST(Ledger, AStreamMayBeginInsideAnEpoch) {
  const Epochs epochs{.size = 10, .offset = 7};
  Ledger ledger(0);
  ledger.restore({}, epochs);
  ASSERT_EQ(ledger.samples(), 3U);
  ledger.applied(*ledger.lease(kOne, 3, 3, false));
  EXPECT_TRUE(ledger.is_at_stop(epochs));
  Ledger resumed(0);
  resumed.restore({.samples = 12, .settled = {{0, 12}}}, epochs);
  EXPECT_EQ(resumed.samples(), 13U);
}

// Invariant 6, in any order: every sample is applied once.
TEST(Ledger, AppliesEverySampleOnce) {
  constexpr std::uint64_t kSamples = 20'000;
  Ledger ledger(kSamples);
  Rng rng(1);
  std::vector<int> applied(kSamples);
  std::vector<Batch> leased;
  while (!ledger.is_done()) {
    if (leased.size() < 50) {
      const auto batch = ledger.lease(kOne, 1 + rng.below(64), 100, true);
      if (batch) leased.push_back(*batch);
    }
    std::swap(leased[rng.below(leased.size())], leased.back());
    const Batch batch = leased.back();
    leased.pop_back();
    if (rng.chance(1, 5)) {
      ledger.give_back(batch);
      continue;
    }
    for (std::uint64_t i = 0; i < batch.count; ++i) ++applied[batch.begin + i];
    ledger.applied(batch);
  }
  EXPECT_EQ(applied, std::vector<int>(kSamples, 1));
  EXPECT_EQ(ledger.leased_count(), 0U);
}

}  // namespace ledger_test
}  // namespace paceline::parameter_server
