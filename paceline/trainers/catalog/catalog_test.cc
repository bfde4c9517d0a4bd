#include "paceline/trainers/catalog/catalog.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/trainers/catalog/data.h"

namespace paceline::trainers {
namespace catalog_test {

using ::testing::HasSubstr;

// What is trained.
std::uint64_t count(std::string_view model, const Shape& image, std::int64_t classes) {
  const auto list = tensors(model, image, classes).value();
  std::uint64_t count = 0;
  for (const Tensor& tensor : list) {
    if (tensor.kind == TensorKind::Trained) count += tensor.size();
  }
  return count;
}

// The counts by hand or from the papers' own tables, so that a changed layer does not go unseen.
TEST(Catalog, CountsTheParameters) {
  EXPECT_EQ(count("softmax", {1, 8, 8}, 10), 64U * 10 + 10);
  EXPECT_EQ(count("mlp_small", {1, 8, 8}, 10), 64U * 32 + 32 + 32 * 10 + 10);
  EXPECT_EQ(count("mlp", {1, 28, 28}, 10), 784U * 128 + 128 + 128 * 64 + 64 + 64 * 10 + 10);
  EXPECT_EQ(count("lenet", {1, 28, 28}, 10), 61706U);
  EXPECT_EQ(count("cnn", {1, 28, 28}, 10),
            16U * 9 + 16 + 32 * 16 * 9 + 32 + 7 * 7 * 32 * 64 + 64 + 64 * 10 + 10);
  EXPECT_EQ(count("alexnet_small", {3, 32, 32}, 10), 145578U);
  // He et al. 2016, table 6: 0.27 M and 1.7 M.
  EXPECT_EQ(count("resnet20", {3, 32, 32}, 10), 269722U);
  EXPECT_EQ(count("resnet110", {3, 32, 32}, 10), 1727962U);
  EXPECT_EQ(count("resnet50", {3, 32, 32}, 100), 755802U + 90 * 64 + 90);
  // 13 convolutions of configuration D, two values per channel for batch norm, dense layers.
  EXPECT_EQ(count("vgg16", {3, 32, 32}, 10), 14710464U + 2 * 4224 + 2 * (512 * 513) + 5130);
}

TEST(Catalog, EveryModelFitsItsDataSet) {
  for (const Model& model : models()) {
    const auto data = find_data(model.data);
    ASSERT_TRUE(data) << model.name;
    const auto layers = model.layers((*data)->shape, (*data)->classes);
    ASSERT_TRUE(layers) << to_string(layers.error());
    EXPECT_EQ(layers->front().in, (*data)->shape);
    EXPECT_EQ(layers->back().out, (Shape{(*data)->classes, 1, 1}));
    EXPECT_FALSE(model.doc.empty());
    EXPECT_FALSE(model.source.empty());
  }
}

// He et al. 2016: maps of 32, 16 and 8, each stage halves once.
TEST(Catalog, ResNetsHalveTheImageTwice) {
  const auto layers = find_model("resnet20").value()->layers({3, 32, 32}, 10).value();
  const auto pool = std::ranges::find(layers, Op::MeanPool, &Layer::op);
  ASSERT_NE(pool, layers.end());
  EXPECT_EQ(pool->in, (Shape{64, 8, 8}));
}

TEST(Catalog, NamesEachTensorOnceAndBuffersLast) {
  for (const Model& model : models()) {
    std::set<std::string> names;
    const auto list = tensors(model.name, {3, 32, 32}, 10).value();
    for (const Tensor& tensor : list) names.insert(tensor.name);
    EXPECT_EQ(names.size(), list.size()) << model.name;
    EXPECT_TRUE(std::ranges::is_sorted(list, {}, &Tensor::kind)) << model.name;
  }
  const auto list = tensors("resnet20", {3, 32, 32}, 10).value();
  EXPECT_EQ(list.front(), (Tensor{.name = "conv1.weight", .shape = {16, 3, 3, 3}}));
  EXPECT_EQ(list.at(3).name, "stage1.0.conv1.weight");
  EXPECT_EQ(list.back(), (Tensor{.name = "stage3.2.norm2.num_batches_tracked",
                                 .kind = TensorKind::Buffer,
                                 .saved_as = "I64"}));
}

TEST(Catalog, TellsTheNearestName) {
  const auto model = find_model("resnet21");
  ASSERT_FALSE(model);
  EXPECT_EQ(model.error().code, Code::InvalidArgument);
  EXPECT_THAT(model.error().fix, HasSubstr("did you mean resnet20"));
  EXPECT_THAT(find_model("transformer").error().fix, HasSubstr("mlp, lenet, cnn"));
  EXPECT_THAT(find_data("fashion-mnist").error().fix, HasSubstr("fashion_mnist"));
}

TEST(Catalog, RefusesImagesThatAreTooSmallAndNonsense) {
  const auto vgg = tensors("vgg16", {1, 28, 28}, 10);  // five poolings halve 28 to nothing
  ASSERT_FALSE(vgg);
  EXPECT_EQ(vgg.error().code, Code::InvalidArgument);
  EXPECT_THAT(vgg.error().what, HasSubstr("vgg16 on images of 1 x 28 x 28"));
  for (const Shape& shape : {Shape{0, 28, 28}, Shape{1, -1, 28}, Shape{1, 28, 1LL << 40}}) {
    EXPECT_FALSE(tensors("mlp", shape, 10)) << to_string(shape);
  }
  EXPECT_FALSE(tensors("mlp", {1, 28, 28}, 0));
  Network net({1, 3, 3});
  Network body(net.shape());
  body.conv("conv", 1, 5, 1, 0, false);
  net.residual(std::move(body), 1);
  EXPECT_THAT(net.error(), HasSubstr("conv gets 1 x 3 x 3"));
}

// Other machines' runs begin with the same values: they are part of the contract.
TEST(InitialValues, DependOnTheSeedAndTheName) {
  const auto list = tensors("lenet", {1, 28, 28}, 10).value();
  const std::vector<float> a = initial_values(list, 1);
  EXPECT_EQ(a.size(), float_count(list));
  EXPECT_FLOAT_EQ(a[0], 0.11643046F);
  EXPECT_EQ(initial_values(list, 1), a);
  EXPECT_NE(initial_values(list, 2), a);
  const std::vector<float> rest = initial_values(std::span(list).subspan(2), 1);
  EXPECT_TRUE(std::equal(rest.begin(), rest.end(), a.begin() + 156));  // conv1's own come before
}

TEST(InitialValues, AreGlorotUniform) {
  const auto list = tensors("resnet20", {3, 32, 32}, 10).value();
  const std::vector<float> flat = initial_values(list, 3);
  std::size_t at = 0;
  for (const Tensor& tensor : list) {
    const std::span<const float> values = std::span(flat).subspan(at, tensor.size());
    at += tensor.size();
    if (tensor.shape.size() < 2) {
      const bool is_one = tensor.name.ends_with("weight") || tensor.name.ends_with("running_var");
      for (const float value : values) ASSERT_EQ(value, is_one ? 1.0F : 0.0F) << tensor.name;
      continue;
    }
    double largest = 0;
    double square = 0;
    for (const float value : values) {
      largest = std::max(largest, std::abs(static_cast<double>(value)));
      square += static_cast<double>(value) * static_cast<double>(value);
    }
    const std::uint64_t window = tensor.shape.size() == 4 ? 9 : 1;
    const auto fans = static_cast<double>((tensor.shape[0] + tensor.shape[1]) * window);
    EXPECT_LE(largest, std::sqrt(6 / fans)) << tensor.name;
    const double variance = square / static_cast<double>(tensor.size());
    EXPECT_NEAR(variance * fans / 2, 1, 0.2) << tensor.name;
  }
}

}  // namespace catalog_test
}  // namespace paceline::trainers
