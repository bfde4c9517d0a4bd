#include "paceline/parameter_server/server/calm_copy.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace calm_copy_test {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

TEST(CalmCopy, RestoresTheDenseValuesAndTheRowsThatHaveChangedSinceTheLastCopy) {
  std::vector<float> shard(7);  // One dense value, and three rows.
  CalmCopy copy;
  const auto update = [&](Version calm, std::uint64_t place) {
    copy.follow(calm, shard, 1);
    copy.keep_row(place, std::span(shard).subspan(place, 2));
    for (const std::uint64_t moved : {std::uint64_t{0}, place, place + 1}) ++shard[moved];
  };
  update(1, 3);
  update(1, 5);
  update(3, 5);
  update(3, 1);
  update(3, 5);
  EXPECT_THAT(copy.restore(shard), ElementsAre(1, 5));
  EXPECT_THAT(shard, ElementsAre(2, 0, 0, 1, 1, 1, 1));

  update(0, 1);
  EXPECT_THAT(copy.restore(shard), IsEmpty());
  EXPECT_THAT(shard, ElementsAre(3, 1, 1, 1, 1, 1, 1));
}

}  // namespace calm_copy_test
}  // namespace paceline::parameter_server
