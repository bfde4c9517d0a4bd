#include "paceline/core/memory_need.h"

#include <gtest/gtest.h>

#include "paceline/base/text.h"

namespace paceline::core::memory_need_test {
namespace {

constexpr std::uint64_t kBillion = 1'000'000'000;

// Two workers train a billion parameters with AdamW on the CPU.
HostLoad adamw(std::uint64_t local_steps) {
  return {.parameters = kBillion,
          .local_steps = local_steps,
          .workers = 2,
          .all_workers = 2,
          .own = {.weights = 4 * kBillion, .training = 12 * kBillion}};
}

TEST(MemoryNeed, ARunThatCannotFitIsRefusedWithTheNumbersAndAWayOut) {
  const auto verdict = judge_memory(adamw(8), {.free = 30 * kBillion, .total = 39 * kBillion});
  ASSERT_FALSE(verdict);
  const std::string text = to_string(verdict.error());
  for (const std::string& part :
       {bytes_text(40e9), bytes_text(30e9), bytes_text(39e9), std::string("fewer workers")}) {
    EXPECT_NE(text.find(part), std::string::npos) << text;
  }
}

TEST(MemoryNeed, ARunThatMightFitGetsAWarningAtMost) {
  const MemoryRoom tight{.free = 30 * kBillion, .total = 40 * kBillion};
  EXPECT_NE(judge_memory(adamw(0), tight).value(), "") << "one worker can train alone";
  EXPECT_NE(judge_memory(adamw(8), {.free = kBillion, .total = 99 * kBillion}).value(), "");
  EXPECT_EQ(judge_memory(adamw(8), {.free = 70 * kBillion, .total = 99 * kBillion}).value(), "");
  EXPECT_EQ(judge_memory(adamw(8), {}).value(), "") << "nothing is known";
}

// bench/system/memory.py trains this model.
TEST(MemoryNeed, CoversTheMeasuredPeaksAndStaysBelow28BytesAParameter) {
  constexpr std::uint64_t kSize = 25'000'000;
  for (const std::uint32_t hosts : {2U, 4U}) {
    const HostLoad load{
        .parameters = kSize, .local_steps = 4, .all_workers = hosts, .hosts = hosts};
    EXPECT_GE(memory_need(load).peak, 25 * kSize);
    EXPECT_LE(memory_need(load).peak, 28 * kSize);
  }
}

TEST(MemoryNeed, WarnsIfOnlyTheJournalOfExactStepsDoesNotFit) {
  const MemoryRoom room{.free = 70 * kBillion, .total = 70 * kBillion};
  EXPECT_NE(judge_memory(adamw(1), room).value(), "");
  EXPECT_EQ(memory_need(adamw(0)).peak - memory_need(adamw(8)).peak, 24 * kBillion);
}

TEST(MemoryNeed, MoreHostsShareTheServers) {
  HostLoad load{.is_lockstep = false, .parameters = kBillion, .all_workers = 4, .hosts = 2};
  const std::uint64_t with_two = memory_need(load).peak;
  load.hosts = 4;
  EXPECT_LT(memory_need(load).peak, with_two);
}

}  // namespace
}  // namespace paceline::core::memory_need_test
