#include "paceline/coding/partition_groups.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/coding/registry.h"

namespace paceline::coding {
namespace partition_groups_test {

using Lists = std::vector<std::vector<std::uint32_t>>;
using Groups = std::vector<PartitionGroup>;

Groups groups_of(const Lists& holdings, std::uint32_t stragglers,
                 const std::vector<std::uint64_t>& sizes = {5, 5, 5, 5}) {
  return group_by_partitions(sizes, holdings, stragglers);
}

TEST(PartitionGroups, FollowThePrivateFolders) {
  const Lists holdings{{2, 3}, {0, 1}, {0, 1}, {2, 3}};
  EXPECT_EQ(groups_of(holdings, 1), (Groups{{{1, 2}, {0, 1}}, {{0, 3}, {2, 3}}}));
  EXPECT_EQ(groups_of(holdings, 0), (Groups{{{1}, {0}}, {{2}, {1}}, {{0}, {2}}, {{3}, {3}}}));
}

TEST(PartitionGroups, DivideASharedDiskBySize) {
  const Lists holdings(5, {0, 1, 2, 3});
  EXPECT_EQ(groups_of(holdings, 1, {1, 9, 4, 4}), (Groups{{{1, 3}, {0, 2, 3}}, {{0, 2, 4}, {1}}}));
}

TEST(PartitionGroups, EmployAWorkerWithAllDataWhereItHelps) {
  const Lists pairs{{0, 1}, {0, 1}, {2, 3}, {2, 3}, {0, 1, 2, 3}};
  EXPECT_EQ(groups_of(pairs, 1), (Groups{{{0, 1, 4}, {0, 1}}, {{2, 3}, {2, 3}}}));
  const Lists sent_by_first{{0, 1, 2, 3}, {2, 3}, {0, 1}, {2, 3}};
  EXPECT_EQ(groups_of(sent_by_first, 1), (Groups{{{0, 2}, {0, 1}}, {{1, 3}, {2, 3}}}));
  const Lists lost_pair{{0, 1}, {0, 1}, {0, 1, 2, 3}};
  EXPECT_EQ(groups_of(lost_pair, 1), (Groups{{{0, 1}, {0, 1}}, {{2}, {2, 3}}}));
}

// Host 0 has all data, as under --on. Each host has two workers.
TEST(PartitionGroups, SpanTheHosts) {
  const std::vector<std::uint64_t> sizes(4, 5);
  const std::vector<std::uint32_t> all{0, 1, 2, 3};
  const Lists holdings{all, all, {2, 3}, {2, 3}, {0, 1}, {0, 1}, {2, 3}, {2, 3}};
  EXPECT_EQ(group_by_partitions(sizes, holdings, 1, {0, 0, 1, 1, 2, 2, 3, 3}),
            (Groups{{{0, 4}, {0}}, {{1, 5}, {1}}, {{2, 6}, {2}}, {{3, 7}, {3}}}));
  const Lists shared(6, {0, 1});
  EXPECT_EQ(group_by_partitions(std::span(sizes).first(2), shared, 0, {0, 0, 0, 1, 1, 1}),
            (Groups{{{0}, {0}}, {{3}, {1}}}));
}

TEST(PartitionGroups, LeaveAHostItsOnlyPartition) {
  const std::vector<std::uint64_t> sizes(3, 5);
  const Lists holdings{{0, 1, 2}, {0, 1, 2}, {0, 1, 2}, {1}, {2}};
  EXPECT_EQ(group_by_partitions(sizes, holdings, 0, {0, 0, 0, 1, 2}),
            (Groups{{{0}, {0}}, {{3}, {1}}, {{4}, {2}}}));
}

TEST(PartitionGroups, LeaveOutAMissingPartitionAndANeedlessWorker) {
  EXPECT_EQ(groups_of({{0}, {0}, {}, {2, 3}}, 0), (Groups{{{0}, {0}}, {{3}, {2, 3}}}));
}

TEST(PartitionGroups, MakeACodeOnlyIfEachPartitionCountsOnce) {
  const auto code = make_run_code("lowrank(frc:s=1)", Lists{{1}, {1}, {0, 2}});
  ASSERT_TRUE(code);
  EXPECT_TRUE(code->linear->can_decode(std::vector<std::uint32_t>{1, 2}));
  EXPECT_FALSE(code->linear->can_decode(std::vector<std::uint32_t>{0, 1}));
  for (const Lists& wrong : {Lists{}, Lists{{0}, {}}, Lists{{0}, {2}}, Lists{{0}, {1}, {0}},
                             Lists{{0, 1}, {1}}, Lists{{1, 0}}}) {
    EXPECT_FALSE(make_run_code("frc:s=1", wrong));
  }
  EXPECT_THAT(make_run_code("crc:s=1", Lists{{0}}).error().what,
              testing::HasSubstr("needs all partitions"));
}

}  // namespace partition_groups_test
}  // namespace paceline::coding
