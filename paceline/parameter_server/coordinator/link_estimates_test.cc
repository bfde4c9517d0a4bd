#include "paceline/parameter_server/coordinator/link_estimates.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server::link_estimates_test {

// The host has measured 4 MB/s and 80 ms. Returns the estimate in MB/s, after transfers of `bytes`
// with these rates in MB/s.
double estimate_after(std::uint64_t bytes, std::uint64_t up, std::uint64_t down) {
  core::Machine far{
      .first_worker = 1, .workers = 1, .bytes_per_second = 4'000'000, .round_trip = 0.08};
  const core::Machines machines({{.workers = 1, .is_local = true, .servers = {0}}, far}, 1);
  core::RunStats stats;
  stats.workers.resize(2);
  LinkEstimates links(machines, stats);
  for (const std::uint32_t rank : {0U, 1U}) links.joined({rank});
  for (int step = 0; step < 20; ++step) {
    // One transfer in ten is read late, and every second one waits for another worker.
    const std::uint64_t nanoseconds = step % 10 == 0 ? 10 : (step % 2 == 1 ? 3000 : 1000);
    for (const std::uint32_t rank : {0U, 1U}) {
      links.pushed({rank}, {bytes, bytes * nanoseconds / up});
      links.pulled({rank}, {bytes, bytes * nanoseconds / down});
    }
  }
  EXPECT_EQ(stats.workers[0].link, std::nullopt);
  EXPECT_EQ(stats.workers[1].link->round_trip, 0.08);
  return 1e-6 * stats.workers[1].link->bytes_per_second;
}

TEST(LinkEstimates, TheSlowerDirectionOfRealTransfersReplacesTheHostsMeasurement) {
  EXPECT_NEAR(estimate_after(1'000'000, 10, 10), 10, 0.7);
  EXPECT_NEAR(estimate_after(1'000'000, 6, 10), 6, 0.5);
  EXPECT_NEAR(estimate_after(5'000'000, 10, 2), 2, 0.1);
  EXPECT_EQ(estimate_after(1'000'000, 10, 2), 4) << "TCP's slow start can explain half a second";
  EXPECT_EQ(estimate_after(1'000, 10, 10), 4);
}

}  // namespace paceline::parameter_server::link_estimates_test
