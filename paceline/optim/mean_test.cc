#include "paceline/optim/mean.h"

#include <gmock/gmock.h>

#include "tests/fixtures/optim/rules_test.h"

namespace paceline::optim {
namespace mean_test {

using ::testing::ElementsAre;

std::vector<float> mean_of(const std::vector<std::vector<float>>& gradients,
                           std::vector<std::uint64_t> samples = {}) {
  samples.resize(gradients.size(), 32);
  const std::uint64_t largest = std::ranges::max(samples);
  std::uint64_t all = 0;
  std::vector<Weighted> weighted;
  for (std::size_t i = 0; i < gradients.size(); ++i) {
    weighted.push_back({gradients[i], weight_of(samples[i], largest)});
    all += samples[i];
  }
  // Not 0 before: what was in the output must not count.
  std::vector<float> out(gradients[0].size(), 99);
  mean_into(out, weighted, weight_of(all, largest));
  return out;
}

TEST(Mean, EverySampleCountsTheSame) {
  EXPECT_THAT(mean_of({{1, -2}, {3, 0}, {5, 8}}), ElementsAre(3, 2));
  EXPECT_THAT(mean_of({{33, 0}, {0, 33}}, {32, 1}), ElementsAre(32, 1));
  EXPECT_THAT(mean_of({{7}}, {5}), ElementsAre(7));
}

// 1e8 + 1 is 1e8 in float: the order of the additions shows in the result.
TEST(Mean, AddsInTheOrderGiven) {
  EXPECT_THAT(mean_of({{1e8F}, {1}, {-1e8F}}), ElementsAre(0));
  EXPECT_THAT(mean_of({{1e8F}, {-1e8F}, {1}}), ElementsAre(1.0F / 3));
}

// Whatever clone the processor takes, and wherever the values lie.
TEST(Mean, IsTheDumbMeanBitForBitAndWritesNoFurther) {
  for (const std::size_t size : {0U, 1U, 7U, 255U, 256U, 257U, 6151U}) {
    for (const std::size_t count : {1U, 2U, 7U}) {
      const std::size_t offset = 1 + size % 15;
      std::vector<std::vector<float>> memory;
      std::vector<Weighted> gradients;
      for (std::size_t i = 0; i < count; ++i) {
        memory.push_back(testing::some_floats(Rng(size).stream("gradient", i), size + 16));
        gradients.push_back(
            {std::span(memory[i]).subspan((offset + i) % 16, size), weight_of(1 + i % 3, 3)});
      }
      std::vector<float> out(size + 32, 99);
      mean_into(std::span(out).subspan(offset, size), gradients, 1.7F);
      for (std::size_t i = 0; i < out.size(); ++i) {
        float expected = 99;
        if (i >= offset && i < offset + size) {
          expected = gradients[0].weight * gradients[0].gradient[i - offset];
          for (std::size_t j = 1; j < count; ++j) {
            const float term = gradients[j].weight * gradients[j].gradient[i - offset];
            expected += term;
          }
          expected /= 1.7F;
        }
        ASSERT_EQ(out[i], expected) << size << " " << count << " " << i;
      }
    }
  }
}

TEST(MeanDeathTest, OfNothingOrOfDifferentSizesIsABug) {
  std::vector<float> out(2);
  const std::vector<float> three(3);
  EXPECT_DEATH(mean_into(out, {}, 1), "at least one gradient");
  EXPECT_DEATH(mean_into(out, std::vector<Weighted>{{three, 1}}, 1), "have its size");
}

}  // namespace mean_test
}  // namespace paceline::optim
