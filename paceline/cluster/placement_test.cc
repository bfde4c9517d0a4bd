#include "paceline/cluster/placement.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::core::agent {
namespace placement_test {

using testing::ElementsAre;
using testing::UnorderedElementsAre;

ClusterMap map_of(const std::vector<std::uint64_t>& bandwidths) {
  ClusterMap map{.engine = Engine::ParameterServer};
  for (const std::uint64_t bandwidth : bandwidths) {
    map.hosts.push_back({.id = map.next_host++,
                         .offer = {.address = "there", .bytes_per_second = bandwidth},
                         .is_trusted = true});
  }
  return map;
}

std::vector<HostId> primaries(const std::vector<Shard>& shards) {
  std::vector<HostId> hosts;
  for (const Shard& shard : shards) hosts.push_back(shard.primary);
  return hosts;
}

TEST(PlacementTest, OnlyFastLargeReachableAndTrustedHostsHoldShards) {
  ClusterMap map = map_of({0, 100, 100, 10, 100, 100, 100, 100});
  map.parameter_count = 1000;
  map.hosts[4].offer.memory_bytes = 1000;
  map.hosts[5].offer.address = "";
  map.hosts[6].is_trusted = false;
  map.hosts[7].offer.is_secondary = true;
  EXPECT_THAT(primaries(place_shards(map, shard_count(map, 1))), ElementsAre(0, 1, 2));
}

TEST(PlacementTest, FurtherShardsGoByBandwidthAndThenStay) {
  ClusterMap map = map_of({100, 100, 300});
  map.shards.resize(5);
  EXPECT_THAT(place_again(map, false), ElementsAre(0, 0, 0, 0, 0));
  const std::vector<HostId> hosts = place_again(map, true);
  EXPECT_THAT(hosts, UnorderedElementsAre(0, 1, 2, 2, 2));
  for (std::size_t i = 0; i < hosts.size(); ++i) map.shards[i].primary = hosts[i];
  EXPECT_EQ(place_again(map, true), hosts);
}

TEST(PlacementTest, ALargeModelGoesToTheHostsThatProveFast) {
  ClusterMap map = map_of({100, 100});
  map.shards.resize(2);
  map.hosts[0].offer.workers = map.hosts[1].offer.workers = map.hosts[1].first_worker = 1;
  const auto after = [&](int first_seconds, int second_seconds) {
    RunStats stats;
    for (const int seconds : {first_seconds, second_seconds})
      stats.workers.push_back(
          {.steps = 4, .busy = std::chrono::seconds(seconds), .applied = {4, 128}});
    rate_hosts(map, stats);
    return place_again(map, true);
  };
  EXPECT_THAT(after(10, 10), ElementsAre(0, 0)) << "the model is small";
  map.parameter_count = 25'000'000;
  EXPECT_THAT(after(10, 0), ElementsAre(0, 0));
  EXPECT_THAT(after(10, 30), ElementsAre(0, 0));
  EXPECT_THAT(after(10, 18), ElementsAre(0, 0)) << "it is not clearly fast again";
  EXPECT_THAT(after(10, 12), UnorderedElementsAre(0, 1));
  EXPECT_THAT(after(30, 10), ElementsAre(1, 1));
}

TEST(PlacementTest, OtherAggregatorsKeepTheirPlaceWhenAHostIsLost) {
  ClusterMap map = map_of({0, 0, 0, 0});
  map.shards = place_aggregators(map);
  map.hosts[1].presence = Presence::Lost;
  EXPECT_THAT(primaries(place_aggregators(map)), ElementsAre(0, 3, 2));
  map.hosts[2].presence = Presence::Lost;
  EXPECT_TRUE(place_aggregators(map).empty());
}

}  // namespace placement_test
}  // namespace paceline::core::agent
