#include "paceline/lockstep/exchange/gradient.h"

#include <gmock/gmock.h>

#include "paceline/base/random.h"
#include "paceline/lockstep/exchange/exchange.h"
#include "tests/fixtures/lockstep/exchange/testing.h"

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
    std::vector<float> mean(format.floats);
    unpack(format, packed.payload, mean);
    for (float& value : mean) ++value;
    gradient.take_mean(format, pack(format, mean, pool));
  }
  EXPECT_EQ(squares, 1 + 4 + 9 + 16);
  EXPECT_THAT(vector, ElementsAre(8, 2, 0, 0, 0, 1));
  gradient.store(tensors, 2);
  EXPECT_THAT(copied, ElementsAre(4));
  EXPECT_THAT(lent, ElementsAre(6, 8, 10));
}

// A worker that replays a step has lent nothing, and takes the same mean through its vector.
TEST(Gradient, SixteenBitsRoundAllButTheLosslessFloatsAndAlikeForAllWorkers) {
  HeapPool pool;
  for (std::uint64_t seed = 0; seed < 50; ++seed) {
    Rng rng(seed);
    const std::vector<Tensor> tensors{{"buffer", {1 + rng.below(9)}, TensorKind::Buffer},
                                      {"weight", {20 + rng.below(3000)}}};
    const auto stripes = static_cast<std::uint32_t>(1 + rng.below(7));
    const Layout layout = Layout(tensors).sliced({{2, 1}, stripes}).value();
    std::vector<float> own(layout.size());
    for (float& value : own) value = static_cast<float>(rng.unit() - 0.5);
    const std::size_t first = layout.lossless();
    std::vector<float> vector = own;
    std::vector<float> lent(own.begin() + static_cast<std::ptrdiff_t>(first), own.end());
    std::vector<float> replayed(own.size());
    const std::array views{TensorView{lent.data(), kernels::Element::Float32, first, lent.size()}};
    Gradient sender(vector);
    Gradient replayer(replayed);
    sender.load(views, 0.3F, first);
    std::size_t bytes = 0;
    for (std::uint32_t index = 0; index < layout.buckets(); ++index) {
      const BucketFormat format = layout.format(index, Compression::BFloat16);
      const Payload payload = sender.pack(format, pool).payload;
      ASSERT_TRUE(fits(format, payload));
      EXPECT_FALSE(fits(format, slice(payload, 0, size_of(payload) - 1)));
      bytes += size_of(payload);
      sender.take_mean(format, payload);
      replayer.take_mean(format, payload);
    }
    sender.store(views, 1);
    EXPECT_EQ(bytes, 4 * first + 2 * lent.size());
    for (std::size_t i = 0; i < own.size(); ++i) {
      const float rounded = kernels::from_bfloat16(kernels::to_bfloat16(0.3F * own[i]));
      ASSERT_EQ(replayed[i], i < first ? own[i] : rounded) << "seed " << seed;
      ASSERT_EQ(i < first ? vector[i] : lent[i - first], replayed[i]) << "seed " << seed;
    }
  }
}

TEST(Gradient, RoundingAndTheNormAreRightAtAnyScaleAndKeepANaN) {
  constexpr std::uint32_t kFloats = 700;
  HeapPool pool;
  Rng rng(1);
  for (int exponent = -140; exponent <= 128; exponent += 4) {
    std::vector<float> vector(kFloats);
    double squares = 0;
    for (float& value : vector) {
      value = std::ldexp(static_cast<float>(rng.below(1U << 24U)) - 0x1p23F, exponent - 24);
      squares += static_cast<double>(value) * static_cast<double>(value);
    }
    const BucketFormat format{0, kFloats, 0, Compression::BFloat16};
    EXPECT_NEAR(Gradient(vector).pack(format, pool).squares / squares, 1, 1e-6) << exponent;

    vector[rng.below(kFloats)] = kernels::float_of(0x7fffffffU);  // Its carry would give 0.
    const Gradient::Packed packed = Gradient(vector).pack(format, pool);
    EXPECT_TRUE(std::isnan(packed.squares));
    std::vector<float> rounded(kFloats);
    unpack(format, packed.payload, rounded);
    for (std::size_t i = 0; i < kFloats; ++i)
      ASSERT_EQ(kernels::bits_of(rounded[i]) >> 16U, kernels::to_bfloat16(vector[i])) << exponent;
  }
}

}  // namespace paceline::lockstep::gradient_test
