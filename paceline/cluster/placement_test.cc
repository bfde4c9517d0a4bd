#include "paceline/cluster/placement.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::cluster {
namespace placement_test {

using testing::ElementsAre;

ClusterMap map_of(const std::vector<std::uint64_t>& bandwidths) {
  ClusterMap map{.engine = core::Engine::ParameterServer};
  for (const std::uint64_t bandwidth : bandwidths) {
    map.hosts.push_back({.id = map.next_host++,
                         .offer = {.address = "there", .workers = 1, .bytes_per_second = bandwidth},
                         .is_trusted = true});
  }
  return map;
}

TEST(PlacementTest, TheLeaderHasAllServers) {
  ClusterMap map = map_of({100, 10, 100, 100});
  map.shards = {0, 0};
  map.leader = 1;
  EXPECT_THAT(place_shards(map, {.servers = 2}), ElementsAre(1, 1));
}

TEST(PlacementTest, ALeaderWithoutWorkersHandsThemToOneTrustedHost) {
  ClusterMap map = map_of({0, 100, 100});
  map.hosts[0].offer.workers = 0;
  map.hosts[1].is_trusted = map.hosts[2].is_trusted = false;
  EXPECT_THAT(place_shards(map, {.servers = 2}), ElementsAre(0, 0));
  map.hosts[2].is_trusted = true;
  map.shards = place_shards(map, {.servers = 2});
  map.hosts[1].is_trusted = true;
  EXPECT_THAT(place_shards(map, {.servers = 2}), ElementsAre(2, 2));
}

TEST(PlacementTest, ShardsSpreadOverSuitableHostsAsFarAsTheModelAllows) {
  ClusterMap map = map_of({0, 10, 100, 100, 100, 100, 100, 100});
  map.hosts[2].offer.address = "";
  map.hosts[3].is_trusted = false;
  map.hosts[4].offer.is_secondary = true;
  EXPECT_THAT(place_shards(map, {.server_hosts = 3}), ElementsAre(0, 5, 6));
  map.max_shards = 2;
  EXPECT_THAT(place_shards(map, {.server_hosts = 3}), ElementsAre(0, 5));
}

TEST(PlacementTest, OtherAggregatorsKeepTheirPlaceWhenAHostIsLost) {
  ClusterMap map = map_of({0, 0, 0, 0});
  map.shards = place_aggregators(map);
  map.hosts[1].presence = Presence::Lost;
  EXPECT_THAT(place_aggregators(map), ElementsAre(0, 3, 2));
  map.hosts[2].presence = Presence::Lost;
  EXPECT_TRUE(place_aggregators(map).empty());
}

}  // namespace placement_test
}  // namespace paceline::cluster
