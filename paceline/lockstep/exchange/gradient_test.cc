#include "paceline/lockstep/exchange/gradient.h"

#include <gmock/gmock.h>

namespace paceline::lockstep::gradient_test {

using ::testing::ElementsAre;

TEST(Gradient, ALentTensorPassesTwoBucketsAndNeverTheVector) {
  HeapPool pool;
  std::vector<float> vector{1, 0, 0, 0, 5};
  const std::vector<float> tensor{2, 3, 4};
  Gradient gradient(vector);
  gradient.lend(1, tensor);
  EXPECT_EQ(gradient.squares(2, 5), 50);
  for (const BucketFormat& format : {BucketFormat{3, 2}, BucketFormat{0, 3}}) {
    std::vector<float> doubled(format.floats);
    add_unpacked(format, gradient.pack(format, pool), 2, doubled);
    gradient.take_mean(format, pack(format, doubled, pool));
  }
  std::vector<float> mean(3);
  gradient.read_mean(1, mean);
  EXPECT_THAT(mean, ElementsAre(4, 6, 8));
  EXPECT_THAT(vector, ElementsAre(2, 0, 0, 0, 10));
}

// Autocast gives bfloat16 values to float32 gradients too. Their mean needs all bits.
TEST(Gradient, ABlockHasTheTypeOfItsWeightsWhateverItsValues) {
  using enum Precision;
  HeapPool pool;
  std::vector<float> vector(512, 1);
  const Gradient gradient(vector, {{128, Float16}, {300, BFloat16}});
  std::vector<Precision> types;
  compression::widen(gradient.pack({0, 512, 0, Compression::BFloat16}, pool)->bytes(), 512, types);
  EXPECT_THAT(types, ElementsAre(Float32, Float16, Float32, BFloat16));
}

}  // namespace paceline::lockstep::gradient_test
