#include "paceline/parameter_server/sample_stream.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::parameter_server {
namespace sample_stream_test {

// The simple second implementation is a list of positions.
TEST(SampleStream, AgreesWithAListOfPositions) {
  Rng rng(1);
  std::vector<std::uint64_t> all;
  while (all.size() < 2000) {
    const std::uint64_t begin = rng.below(1'000'000);
    for (std::uint64_t i = 0, count = 1 + rng.below(9); i < count; ++i) all.push_back(begin + i);
  }
  protocol::SampleStream stream;
  std::uint64_t first = 0;
  std::uint64_t end = 0;
  while (end < 1900) {
    // The part may be old, overlap, or leave a gap.
    protocol::SampleStream part{end + 3 - std::min(end + 3, rng.below(20))};
    const std::uint64_t part_end = part.first + rng.below(25);
    for (std::uint64_t i = part.first; i < part_end; ++i) {
      if (i == part.first || all[i] != all[i - 1] + 1) part.ranges.push_back({all[i], 0});
      ++part.ranges.back().count;
    }
    append(stream, part);
    if (part.first > end) first = part.first;
    end = std::max(end, part_end);
    first = std::max(first, end - std::min(end, rng.below(40)));
    drop_before(stream, first);

    ASSERT_EQ(end_of(stream), end);
    EXPECT_EQ(batch_at(stream, end, 4).count, 0U);
    EXPECT_EQ(batch_at(stream, first - 1, 4).count, 0U);
    for (std::uint64_t i = first; i < end; ++i) {
      const protocol::Range batch = batch_at(stream, i, 4);
      ASSERT_TRUE(batch.count >= 1 && batch.count <= 4);
      for (std::uint64_t k = 0; k < batch.count; ++k) ASSERT_EQ(batch.begin + k, all[i + k]);
    }
  }
}

}  // namespace sample_stream_test
}  // namespace paceline::parameter_server
