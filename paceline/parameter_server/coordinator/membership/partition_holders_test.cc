#include "paceline/parameter_server/coordinator/membership/partition_holders.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace partition_holders_test {

TEST(PartitionHolders, APeersNamesBecomePrintableAndUnique) {
  PartitionHolders holders;
  holders.take({0}, {},
               {.sizes = {1, 1, 1, 1},
                .names = {"a\nb",
                          "a\x1b"
                          "b",
                          "", "south"}});
  EXPECT_EQ(holders.describe(std::vector<std::uint32_t>{0, 1, 2, 3}),
            "partitions a b, a b #1, 2, south");
}

}  // namespace partition_holders_test
}  // namespace paceline::parameter_server
