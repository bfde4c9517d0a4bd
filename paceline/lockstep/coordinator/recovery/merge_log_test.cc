#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::merge_log_test {

using namespace core::testing;

class MergeLogTest : public ::testing::Test {
 protected:
  static std::uint64_t base(std::uint64_t round) { return common_id(round, 1); }
  void merge(std::uint64_t from, std::uint64_t round, std::uint32_t first_index = 0) {
    std::map<std::uint32_t, Payload> means;
    for (std::uint32_t index = first_index; index < layout.buckets(); ++index) means[index] = mean;
    log.append(base(from), {.round = round, .encoding = {Compression::Sparse}}, layout, means);
  }

  const Layout layout{std::vector<Tensor>{{"w", {2'000'000}}}};
  const Payload mean = payload_of(std::vector<float>(25'000 / layout.buckets()));
  MergeLog log{0};  // It has room for two and a half merges.
};

TEST_F(MergeLogTest, HasOnlyWholeMerges) {
  ASSERT_GT(layout.buckets(), 1U);
  for (std::uint64_t round = 2; round <= 9; ++round) merge(round - 1, round);
  for (std::uint64_t round = 1; round < 9; ++round) {
    log.set_base({1}, base(round));
    EXPECT_EQ(log.missed_bytes({1}),
              round < 6 ? 0 : (9 - round) * layout.buckets() * size_of(mean));
  }
  merge(9, 10, 1);
  EXPECT_FALSE(log.leads(base(9), base(10)));
}

TEST_F(MergeLogTest, EachMergeLeadsToTheBaseOfTheNext) {
  merge(1, 2);
  merge(2, 3);
  EXPECT_TRUE(log.leads(base(1), base(3)));
  merge(4, 5);
  EXPECT_FALSE(log.leads(base(2), base(5)));
}

}  // namespace paceline::lockstep::merge_log_test
