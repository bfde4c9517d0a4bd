#include "paceline/core/memory_need.h"

#include <gtest/gtest.h>

#include "paceline/base/text.h"

namespace paceline::core::memory_need_test {
namespace {

constexpr std::uint64_t kBillion = 1'000'000'000;

// Two workers train a billion parameters with AdamW on the CPU.
HostLoad adamw() {
  return {.parameters = kBillion,
          .workers = 2,
          .all_workers = 2,
          .own = {.weights = 4 * kBillion, .training = 12 * kBillion}};
}

HostLoad merging() {
  HostLoad load = adamw();
  load.merges = true;
  return load;
}

TEST(MemoryNeed, ARunThatCannotFitIsRefusedWithTheNumbersAndAWayOut) {
  const auto verdict = judge_memory(merging(), {.free = 30 * kBillion, .total = 39 * kBillion});
  ASSERT_FALSE(verdict);
  const std::string text = to_string(verdict.error());
  for (const std::string& part :
       {bytes_text(40e9), bytes_text(30e9), bytes_text(39e9), std::string("fewer workers")}) {
    EXPECT_NE(text.find(part), std::string::npos) << text;
  }
}

TEST(MemoryNeed, ARunThatMightFitGetsAWarningAtMost) {
  const MemoryRoom tight{.free = 30 * kBillion, .total = 40 * kBillion};
  EXPECT_NE(judge_memory(adamw(), tight).value(), "") << "one worker can train alone";
  EXPECT_NE(judge_memory(merging(), {.free = kBillion, .total = 99 * kBillion}).value(), "");
  EXPECT_EQ(judge_memory(merging(), {.free = 70 * kBillion, .total = 99 * kBillion}).value(), "");
  EXPECT_EQ(judge_memory(merging(), {}).value(), "") << "nothing is known";
}

// bench/system/memory.py trains this model.
TEST(MemoryNeed, CoversTheMeasuredPeaksAndStaysBelow28BytesAParameter) {
  constexpr std::uint64_t kSize = 25'000'000;
  for (const std::uint32_t hosts : {2U, 4U}) {
    const HostLoad load{.parameters = kSize, .merges = true, .all_workers = hosts, .hosts = hosts};
    EXPECT_GE(memory_need(load).peak, 25 * kSize);
    EXPECT_LE(memory_need(load).peak, 28 * kSize);
  }
}

TEST(MemoryNeed, WarnsIfOnlyTheJournalOfExactStepsDoesNotFit) {
  const MemoryRoom room{.free = 70 * kBillion, .total = 70 * kBillion};
  EXPECT_NE(judge_memory(adamw(), room).value(), "");
  EXPECT_EQ(memory_need(adamw()).peak - memory_need(merging()).peak, (24 - 2 * 4) * kBillion)
      << "synchronous steps have a journal, but no base on either worker";
}

TEST(MemoryNeed, OnlyTheHostsOfTheServersShareThem) {
  HostLoad load{.is_lockstep = false, .parameters = kBillion, .all_workers = 4, .hosts = 2};
  const std::uint64_t with_two = memory_need(load).peak;
  load.hosts = 4;
  EXPECT_EQ(memory_need(load).peak, with_two);
  load.server_share = 0.5;
  EXPECT_LT(memory_need(load).peak, with_two);
}

}  // namespace
TEST(MemoryNeed, WorkersComputeAheadOnlyIfThatFitsBesideThePeak) {
  const HostLoad load{.is_lockstep = false,
                      .parameters = 100'000'000,
                      .workers = 2,
                      .all_workers = 2,
                      .server_vectors = 2,
                      .is_asynchronous = true};
  const std::uint64_t both = memory_need(load).peak + 5'600'000'000;
  EXPECT_TRUE(has_room_for_lookahead(load, {both, both}));
  EXPECT_FALSE(has_room_for_lookahead(load, {both - 1, both}));
  EXPECT_EQ(judge_memory(load, {both - 1, both}), "") << "the workers wait instead";
  EXPECT_TRUE(has_room_for_lookahead(load, {})) << "the room is unknown";
}

}  // namespace paceline::core::memory_need_test
