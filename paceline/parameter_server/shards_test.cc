#include "paceline/parameter_server/shards.h"

#include <gmock/gmock.h>

#include "paceline/base/random.h"

namespace paceline::parameter_server {
namespace shards_test {

using ::testing::ElementsAre;

Tensor vector(std::uint64_t size, TensorKind kind = TensorKind::Trained) {
  return {.shape = {size}, .kind = kind};
}
Tensor matrix(std::uint64_t rows, std::uint64_t columns) { return {.shape = {rows, columns}}; }

TEST(Shards, AreCutAsEvenlyAsItGoes) {
  EXPECT_THAT(cut_anywhere(10, 3), ElementsAre(0, 3, 6, 10));
  EXPECT_THAT(cut_anywhere(2, 2), ElementsAre(0, 1, 2));
}

TEST(Shards, AreCutBetweenTensorsWhereMatricesMustStayWhole) {
  const std::vector<Tensor> tensors{matrix(10, 10), vector(10), matrix(10, 9), vector(4)};
  EXPECT_THAT(cut_between(tensors, 1), ElementsAre(0, 204));
  EXPECT_THAT(cut_between(tensors, 2), ElementsAre(0, 100, 204));
  EXPECT_THAT(cut_between(tensors, 3), ElementsAre(0, 100, 110, 204));
  EXPECT_THAT(cut_between(tensors, 4), ElementsAre(0, 100, 110, 200, 204));
  // One tensor has nearly all: the others still get one each.
  EXPECT_THAT(cut_between(std::vector<Tensor>{matrix(1000, 10), vector(1), vector(1)}, 3),
              ElementsAre(0, 10000, 10001, 10002));
  EXPECT_THAT(cut_between(std::vector<Tensor>{vector(1), vector(1), matrix(1000, 10)}, 3),
              ElementsAre(0, 1, 2, 10002));
}

TEST(Shards, OfAnyTensorsCoverThemAllWithoutAnEmptyOne) {
  Rng rng(1);
  for (int i = 0; i < 500; ++i) {
    std::vector<Tensor> tensors;
    std::vector<TensorShape> matrices;
    for (auto n = 1 + rng.below(12); n > 0; --n) {
      tensors.push_back(matrix(1 + rng.below(30), 1 + rng.below(30)));
      matrices.push_back(tensors.back().matrix());
    }
    const auto servers = static_cast<std::uint32_t>(1 + rng.below(tensors.size()));
    const auto cuts = cut_between(tensors, servers);
    ASSERT_EQ(cuts.size(), servers + 1);
    std::vector<TensorShape> all;
    for (std::uint32_t s = 0; s < servers; ++s) {
      const auto range = tensors_in(tensors, cuts[s], cuts[s + 1]);
      ASSERT_FALSE(range.empty());
      all.insert(all.end(), range.begin(), range.end());
    }
    ASSERT_EQ(all, matrices);
  }
}

TEST(Shards, ThatCutATensorHaveNone) {
  const std::vector<Tensor> tensors{vector(3), matrix(2, 2), vector(5)};
  EXPECT_TRUE(tensors_in(tensors, 0, 4).empty());
  EXPECT_TRUE(tensors_in(tensors, 2, 7).empty());
  EXPECT_EQ(tensors_in(tensors, 3, 12).size(), 2U);
}

TEST(Shards, KnowTheirPartsWhereverTheyAreCut) {
  const std::vector<Tensor> tensors{matrix(2, 2), vector(3), vector(2, TensorKind::Buffer),
                                    vector(4, TensorKind::Frozen), vector(1)};
  EXPECT_THAT(parts_in(tensors, 5, 8),
              ElementsAre(ShardPart{0}, ShardPart{2}, ShardPart{1, TensorKind::Buffer},
                          ShardPart{0, TensorKind::Frozen}, ShardPart{0}));
  const std::vector<Tensor> network{vector(3), {"convolution", {16, 4, 3, 3}}};
  EXPECT_EQ(parts_in(network, 43, 100)[1],
            (ShardPart{.count = 57, .columns = 36, .first_column = 4}));
}

}  // namespace shards_test
}  // namespace paceline::parameter_server
