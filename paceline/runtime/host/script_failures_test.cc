#include "paceline/runtime/host/script_failures.h"

#include <gtest/gtest.h>

#include "paceline/core/failures.h"

namespace paceline::runtime::script_failures_test {

TEST(ScriptFailures, TheExceptionOfALackOfMemoryIsNoSecondFailure) {
  core::RunStats stats;
  core::add_failure(stats, core::failure_of(worker_node({1}), core::FailureCause::Memory,
                                            "it ran out of memory with 4 samples at once"));
  ScriptFailures failures;
  failures.add(worker_node({1}), "torch.OutOfMemoryError: CUDA out of memory");
  failures.add(worker_node({2}), "ValueError");
  failures.add_to(stats);
  ASSERT_EQ(stats.failures.size(), 2U);
  EXPECT_EQ(stats.failures.back().node, worker_node({2}));
}

}  // namespace paceline::runtime::script_failures_test
