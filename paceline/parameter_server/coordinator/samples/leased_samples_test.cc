#include "paceline/parameter_server/coordinator/samples/leased_samples.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace leased_samples_test {

TEST(LeasedSamples, APushTakesTheFirstSamplesAndTheIndicesGoOn) {
  LeasedSamples samples;
  samples.append({0, 4}, 4);
  samples.append({4, 3}, 4);
  samples.append({7, 4}, 4);  // It follows a short step, so it is a range of its own.
  EXPECT_EQ(samples.stream(), (protocol::SampleStream{0, {{0, 7}, {7, 4}}}));
  EXPECT_EQ(samples.take(8), (std::vector<Batch>{{0, 7}, {7, 1}}));
  EXPECT_EQ(samples.stream(), (protocol::SampleStream{8, {{8, 3}}}));
  EXPECT_EQ(count_of(samples.take(1000)), 3U);
  EXPECT_EQ(samples.stream().first, 11U);
}

}  // namespace leased_samples_test
}  // namespace paceline::parameter_server
