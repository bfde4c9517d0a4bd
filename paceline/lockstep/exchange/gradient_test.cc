#include "paceline/lockstep/exchange/gradient.h"

#include <gmock/gmock.h>

namespace paceline::lockstep::gradient_test {

using ::testing::ElementsAre;

// The vector has a header, a copied tensor, a lent one in float64, and one without values.
TEST(Gradient, ALentTensorPassesTwoBucketsAndNeverTheVector) {
  HeapPool pool;
  std::vector<float> vector{7, 0, 0, 0, 0, 9};
  std::vector<float> copied{2};
  std::vector<double> lent{4, 6, 8};
  const std::vector<TensorView> tensors{{copied.data(), kernels::Element::Float32, 1, 1},
                                        {lent.data(), kernels::Element::Float64, 2, 3},
                                        {.offset = 5, .count = 1}};
  Gradient gradient(vector);
  gradient.load(tensors, 0.5F, 2);
  double squares = 0;
  for (const BucketFormat& format : {BucketFormat{4, 2}, BucketFormat{0, 4, 1}}) {
    const Gradient::Packed packed = gradient.pack(format, pool);
    squares += packed.squares;
    std::vector<float> mean(format.floats, 1);
    add_unpacked(format, packed.payload, 1, mean);
    gradient.take_mean(format, pack(format, mean, pool));
  }
  EXPECT_EQ(squares, 1 + 4 + 9 + 16);
  EXPECT_THAT(vector, ElementsAre(8, 2, 0, 0, 0, 1));
  gradient.store(tensors, 2);
  EXPECT_THAT(copied, ElementsAre(4));
  EXPECT_THAT(lent, ElementsAre(6, 8, 10));
}

// Autocast gives bfloat16 values to float32 gradients too. Their mean needs all bits.
TEST(Gradient, ABlockHasTheTypeOfItsWeightsWhateverItsValues) {
  using enum Precision;
  HeapPool pool;
  std::vector<float> vector(512, 1);
  const Gradient gradient(vector, {{128, Float16}, {300, BFloat16}});
  std::vector<Precision> types;
  compression::widen(gradient.pack({0, 512, 0, Compression::BFloat16}, pool).payload->bytes(), 512,
                     types);
  EXPECT_THAT(types, ElementsAre(Float32, Float16, Float32, BFloat16));
}

}  // namespace paceline::lockstep::gradient_test
