#include "paceline/core/batch_split.h"

#include <algorithm>
#include <vector>

#include <gtest/gtest.h>

namespace paceline::core {
namespace batch_split_test {

TEST(BatchSplit, PartsAreEqualAndNeverTooSmall) {
  for (std::uint64_t positions = 2; positions <= 40; ++positions) {
    for (std::uint64_t min_part = 1; min_part <= positions / 2; ++min_part) {
      for (std::uint64_t workers = 1; workers <= 9; ++workers) {
        const BatchSplit split{positions, min_part};
        std::vector<std::uint64_t> sizes;
        for (std::uint64_t at = positions; at < 2 * positions; at += sizes.back())
          sizes.push_back(split.part_size(at, 1000, workers));
        ASSERT_EQ(sizes.size(), std::min(workers, positions / min_part));
        ASSERT_LE(std::ranges::max(sizes), std::ranges::min(sizes) + 1);
        // The workers have changed in the middle of a batch.
        for (std::uint64_t at = 0; at + min_part <= positions; ++at) {
          const std::uint64_t size = split.part_size(at, 1000, workers);
          ASSERT_GE(size, min_part);
          ASSERT_TRUE(at + size == positions || at + size + min_part <= positions);
        }
        const std::uint64_t partition = split.partition_size(workers);
        ASSERT_GE(partition * workers, positions);
        ASSERT_GE((positions - 1) % partition + 1, min_part);
      }
    }
  }
}

TEST(BatchSplit, APeerCannotMakeItDivideByZero) {
  for (const char* start : {"", "[]", R"({"batch_positions": 0, "least_part": 0})",
                            R"({"batch_positions": -4, "least_part": 9})"}) {
    EXPECT_EQ(BatchSplit::of(start).part_size(5, 3, 0), 1U) << start;
  }
}

}  // namespace batch_split_test
}  // namespace paceline::core
