#include "paceline/core/server_placement.h"

#include <gtest/gtest.h>

namespace paceline::core::server_placement_test {

constexpr std::uint64_t kGigabyte = 1'000'000'000;
const PlacementFacts kGpt2{
    .weights = 124'000'000, .servers = 2, .workers = 4, .spare_bytes = 7 * kGigabyte};

bool uses_gpu_after(void (*change)(PlacementFacts&)) {
  PlacementFacts facts = kGpt2;
  change(facts);
  return place_servers(facts).uses_gpu;
}

TEST(ServerPlacement, TakesAGpuWithRoomForALargeModel) {
  EXPECT_TRUE(place_servers(kGpt2).uses_gpu);
  EXPECT_EQ(place_servers(kGpt2).reason,
            "they need 6.4 GB, and the GPU has 7.0 GB beside the script's peak");
  EXPECT_FALSE(uses_gpu_after([](PlacementFacts& facts) { facts.spare_bytes = 6 * kGigabyte; }));
  EXPECT_FALSE(uses_gpu_after([](PlacementFacts& facts) { facts.spare_bytes.reset(); }));
  EXPECT_FALSE(uses_gpu_after([](PlacementFacts& facts) { facts.weights = 100'000; }));
  EXPECT_FALSE(uses_gpu_after([](PlacementFacts& facts) { facts.choice = ProcessorChoice::Cpu; }));
}

TEST(ServerPlacement, FollowsTheKeyUnlessTheGpuCannotDoTheWork) {
  EXPECT_TRUE(place_servers({.choice = ProcessorChoice::Gpu}).uses_gpu);
  EXPECT_FALSE(place_servers({.choice = ProcessorChoice::Gpu, .has_gpu_failed = true}).uses_gpu);
  EXPECT_FALSE(
      place_servers({.choice = ProcessorChoice::Gpu, .uses_only_kernels = false}).uses_gpu);
}

TEST(ServerPlacement, KeepsRoomForAScriptThatHasEmptiedItsCache) {
  EXPECT_EQ(reserve_for_script(10, 10), 5U);
  EXPECT_EQ(reserve_for_script(10, 2), 13U);
}

}  // namespace paceline::core::server_placement_test
