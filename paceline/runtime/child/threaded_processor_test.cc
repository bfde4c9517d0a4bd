#include "paceline/runtime/child/threaded_processor.h"

#include <thread>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/runtime/child/kernel_check.h"

namespace paceline::runtime::threaded_processor_test {

// They are enough for three threads and for streamed outputs. No size is a multiple of a vector.
constexpr std::size_t kRows = 1501;
constexpr std::size_t kColumns = 703;

TEST(ThreadedProcessor, GivesTheBitsOfOneThreadWithoutVectors) {
  processing::SerialProcessor baseline(InstructionSet::Baseline);
  ThreadedProcessor threaded(3);
  EXPECT_TRUE(run_all_kernels(threaded, kRows, kColumns) ==
              run_all_kernels(baseline, kRows, kColumns));
}

TEST(ThreadedProcessor, ServesSeveralCallersAtOnce) {
  ThreadedProcessor processor(3);
  const auto fill_and_check = [&](float value) {
    std::vector<float> values(kRows * kColumns);
    processing::fill(processor, values, value);
    EXPECT_TRUE(values == std::vector<float>(values.size(), value));
  };
  const std::jthread other(fill_and_check, 1.0F);
  fill_and_check(2);
}

TEST(ThreadedProcessor, TakesTheCoresThatTheWorkersLeaveFree) {
  const HostCores host{.cores = 16, .workers = 4, .servers = 2};
  EXPECT_EQ(processor_threads(Role::Worker, host), 4U);
  EXPECT_EQ(processor_threads(Role::Server, host), 6U);
  EXPECT_EQ(processor_threads(Role::Server, {.cores = 2, .workers = 1, .servers = 1}), 2U);
  EXPECT_EQ(processor_threads(Role::Server, {.cores = 2, .workers = 8, .servers = 2}), 1U);
  EXPECT_EQ(processor_threads(Role::Server, {.cores = 256, .workers = 0, .servers = 1}), 16U);
}

}  // namespace paceline::runtime::threaded_processor_test
