#include "paceline/core/memory_limit.h"

#include <gtest/gtest.h>

namespace paceline::core {
namespace {

TEST(MemoryLimit, HalvesWhatFailedAndNeverGrows) {
  RunStats stats;
  stats.start = R"({"batching": {"batch_size": 32}})";
  stats.workers.resize(2);
  Outputs outputs;
  Outbox out;
  out.begin(Time{}, outputs);
  const auto limit_after = [&](std::optional<std::uint64_t> samples) {
    lower_memory_limit(stats, out, {worker_node({1}), 1, 0, "", true, samples});
    return stats.workers[1].limit;
  };
  EXPECT_EQ(limit_after(std::nullopt), 0U);
  EXPECT_EQ(limit_after(0), 16U);  // The kernel does not say how many samples it were.
  EXPECT_EQ(limit_after(11), 6U);
  EXPECT_EQ(limit_after(32), 6U);
  EXPECT_EQ(limit_after(0), 3U);
  ASSERT_EQ(stats.alerts.size(), 4U);
  EXPECT_EQ(stats.alerts.back().kind, AlertKind::Memory);
}

}  // namespace
}  // namespace paceline::core
