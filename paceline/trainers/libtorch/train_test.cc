#include <algorithm>
#include <atomic>
#include <cmath>
#include <filesystem>
#include <limits>
#include <map>
#include <numeric>
#include <stdexcept>
#include <thread>

#include <ATen/Parallel.h>
#include <ATen/core/grad_mode.h>
#include <ATen/ops/cross_entropy_loss.h>
#include <ATen/ops/dropout.h>
#include <ATen/ops/full.h>
#include <ATen/ops/linspace.h>
#include <ATen/ops/ones.h>
#include <ATen/ops/rand.h>
#include <ATen/ops/zeros.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/trainers/eigen/native_source.h"
#include "paceline/trainers/libtorch/builtin.h"
#include "paceline/trainers/libtorch/model.h"
#include "paceline/trainers/libtorch/task.h"

namespace paceline::trainers {
namespace train_test {

using ::testing::HasSubstr;
using Samples = std::vector<std::uint64_t>;

struct Answer {
  float loss = 0;
  std::vector<float> gradient;
  bool operator==(const Answer&) const = default;
};

Answer ask(core::GradientSource& source, const std::vector<float>& parameters,
           const Samples& samples, std::uint64_t seed = 1) {
  Answer answer{.gradient = std::vector<float>(parameters.size(), 7)};
  const auto result = source.gradient({.samples = samples,
                                       .parameters = {parameters},
                                       .gradient = {answer.gradient},
                                       .seed = seed});
  EXPECT_TRUE(result) << to_string(result.error());
  if (result) answer.loss = result->loss;
  return answer;
}

std::vector<float> initial_of(core::GradientSource& source) {
  std::vector<float> parameters(source.parameter_count());
  source.initial_parameters(parameters);
  return parameters;
}

// A model with one tensor of each kind: 2 inputs, dropout, and weights that are used twice.
struct Small {
  at::Tensor weight = at::ones({2, 2}).set_requires_grad(true);
  at::Tensor unused = at::ones({1}).set_requires_grad(true);
  at::Tensor frozen = at::full({2}, 0.1, at::kDouble);  // no float32 is 0.1
  at::Tensor seen = at::zeros({}, at::kLong);
  at::Tensor mask = at::full({2}, -std::numeric_limits<float>::infinity());

  Task task() {
    return {.tensors = {{"first.weight", weight},
                        {"frozen", frozen},
                        {"second.weight", weight},
                        {"unused", unused},
                        {"seen", seen, true},
                        {"mask", mask, true}},
            .samples = 100,
            .loss = [this](const at::Tensor& indices) {
              seen.add_(indices.numel());
              const at::Tensor x = indices.to(at::kFloat).unsqueeze(1).expand({-1, 2});
              const at::Tensor hidden = at::dropout(x.matmul(weight), 0.5, /*train=*/true);
              return hidden.matmul(weight).mul(frozen).mean();
            }};
  }
};

TEST(Task, TheVectorHoldsEveryTensorOnce) {
  Small small;
  const std::vector<Tensor> want{
      {.name = "first.weight", .shape = {2, 2}, .aliases = {"second.weight"}},
      {.name = "unused", .shape = {1}},
      {.name = "seen", .kind = TensorKind::Buffer, .saved_as = "I64"},
      {.name = "mask", .shape = {2}, .kind = TensorKind::Buffer},
      {.name = "frozen", .shape = {2}, .kind = TensorKind::Frozen, .saved_as = "F64"}};
  const auto source = make_source(small.task()).value();
  EXPECT_EQ(source->tensors(), want);
  EXPECT_EQ(source->parameter_count(), 10U);
}

TEST(Task, OnlyWhatIsTrainedOrChangesHasAGradient) {
  Small small;
  const auto source = make_source(small.task()).value();
  std::vector<float> flat = initial_of(*source);
  flat[5] = 40.3F;  // an average of integers
  const std::vector<float> gradient = ask(*source, flat, {1, 2, 3}).gradient;
  EXPECT_TRUE(std::ranges::all_of(std::span(gradient).first(4), [](float x) { return x != 0; }));
  EXPECT_EQ(std::vector(gradient.begin() + 4, gradient.end()),
            (std::vector<float>{0, -3, 0, 0, 0, 0}));
  EXPECT_EQ(small.seen.item<std::int64_t>(), 43);
  EXPECT_EQ(small.frozen.min().item<double>(), 0.1);  // not the nearest float32
}

// tests/device/sim_device.cc reports each copy between the host and its simulated GPU.
extern "C" void sim_device_start(void (*listener)(const char*, std::size_t, bool, void*));

// The simulated GPU uses the host's memory, so a copy through a raw pointer would work there. Only
// the missing transfers show it.
TEST(Task, AModelOnAGpuIsCopiedByLibTorch) {
  static std::map<std::string, std::size_t> moved;
  c10::register_privateuse1_backend("sim");
  sim_device_start([](const char* kind, std::size_t bytes, bool, void*) { moved[kind] += bytes; });
  const at::Tensor weight = at::ones({3}).to(at::kPrivateUse1).set_requires_grad(true);
  const auto loss = [&](const at::Tensor&) { return weight.mul(weight).sum(); };
  const auto source =
      make_source({.tensors = {{"weight", weight}}, .samples = 1, .loss = loss}).value();
  moved.clear();
  EXPECT_EQ(ask(*source, {1, 2, 3}, {0}), (Answer{14, {2, 4, 6}}));
  EXPECT_EQ(moved["to device"], 3 * sizeof(float));
  EXPECT_EQ(moved["to host"], 3 * sizeof(float));
}

// Whoever computes a batch, and after whatever else, drops the same values.
TEST(Task, ChanceIsTheBatchsOwn) {
  Small one;
  Small two;
  const auto a = make_source(one.task()).value();
  const auto b = make_source(two.task()).value();
  const std::vector<float> flat = initial_of(*a);
  Samples samples(40);
  std::iota(samples.begin(), samples.end(), 1);
  const Answer first = ask(*a, flat, samples, 5);
  EXPECT_NE(ask(*a, flat, samples, 6), first);
  EXPECT_EQ(ask(*b, flat, samples, 5), first);
}

// Of two layers the later one has its gradient first. If nobody wants the rest then, the earlier
// one gets none.
TEST(Task, StopsBetweenTwoLayersOfTheBackwardPass) {
  const at::Tensor first = at::ones({2, 2}).set_requires_grad(true);
  const at::Tensor second = at::ones({2, 2}).set_requires_grad(true);
  std::atomic<bool> cancelled = false;
  int reached = 0;
  second.register_hook([&](const at::TensorBase&) { cancelled = true; });
  first.register_hook([&](const at::TensorBase&) { ++reached; });
  const auto source =
      make_source({.tensors = {{"first", first}, {"second", second}},
                   .samples = 100,
                   .loss =
                       [&](const at::Tensor& indices) {
                         const at::Tensor x = indices.to(at::kFloat).unsqueeze(1).expand({-1, 2});
                         return x.matmul(first).matmul(second).mean();
                       }})
          .value();
  const std::vector<float> flat = initial_of(*source);
  std::vector<float> gradient(flat.size());
  EXPECT_FALSE(source->gradient(
      {.samples = {1, 2}, .parameters = {flat}, .gradient = {gradient}, .cancelled = &cancelled}));
  EXPECT_EQ(reached, 0);
  ask(*source, flat, {1, 2});  // the next one is wanted
  EXPECT_EQ(reached, 1);
}

TEST(Task, RefusesWhatCannotBeTrained) {
  Small small;
  const auto refusal = [&](const NamedTensor& more) {
    Task task = small.task();
    task.tensors.push_back(more);
    return make_source(std::move(task)).error().what;
  };
  EXPECT_THAT(refusal({"view", small.weight.view({4})}), HasSubstr("share memory"));
  EXPECT_THAT(refusal({"wave", at::zeros({1}, at::kComplexFloat)}), HasSubstr("wave holds values"));
  EXPECT_FALSE(make_source(Task{}));
  EXPECT_FALSE(
      make_evaluation(small.task()).value()->evaluate(std::vector<float>(10)).value().loss);
}

// Of every kind of layer one.
std::vector<Layer> tiny_layers() {
  Network net({2, 6, 6});
  net.conv("conv1", 2, 3, 1, 1, true).batch_norm("norm1").relu().max_pool(2, 1, 1);
  Network body(net.shape());
  body.conv("block.0.conv", 4, 3, 2, 1, false).batch_norm("block.0.norm");
  net.residual(std::move(body), 2).relu().mean_pool().flatten().dense("dense", 3);
  EXPECT_EQ(net.error(), "");
  return net.layers();
}

struct Tiny {
  Task task() {
    return {.tensors = model.tensors(),
            .set_training = [this](bool on) { model.set_training(on); },
            .samples = 12,
            .loss =
                [this](const at::Tensor& indices) {
                  return at::cross_entropy_loss(model.forward(images.index_select(0, indices)),
                                                indices.remainder(3));
                }};
  }
  CatalogModel model{tiny_layers(), 1};
  at::Tensor images = at::linspace(0, 40, 12 * 72).sin().view({12, 2, 6, 6});
};

// Servers cut the vector where they like.
TEST(Task, ShardsMayBeCutAnywhere) {
  Tiny tiny;
  const auto source = make_source(tiny.task()).value();
  const std::vector<float> flat = initial_of(*source);
  const std::vector<float> whole = ask(*source, flat, {1, 4, 7}).gradient;
  std::vector<float> cut(whole.size());
  core::GradientTask task{.samples = {1, 4, 7}, .parameters = {}, .gradient = {}, .seed = 1};
  std::span<const float> parameters(flat);
  std::span<float> gradient(cut);
  for (const std::size_t size : {1U, 0U, 10U, 30U, 7U, 70U}) {
    task.parameters.push_back(parameters.first(size));
    task.gradient.push_back(gradient.first(size));
    parameters = parameters.subspan(size);
    gradient = gradient.subspan(size);
  }
  task.parameters.push_back(parameters);
  task.gradient.push_back(gradient);
  ASSERT_TRUE(source->gradient(task));
  EXPECT_EQ(cut, whole);
}

// Not on what was computed before: else two BSP runs would differ. Running statistics could leak.
TEST(Task, AGradientDependsOnNothingButItsTask) {
  Tiny one;
  Tiny two;
  const auto a = make_source(one.task()).value();
  const auto b = make_source(two.task()).value();
  const std::vector<float> flat = initial_of(*a);
  std::vector<float> other = flat;
  for (float& value : other) value *= 1.5F;
  const Answer first = ask(*a, flat, {1, 2, 3});
  ask(*a, other, {4, 5, 6, 7});
  one.model.set_training(false);  // as an evaluation leaves it
  EXPECT_EQ(ask(*a, flat, {1, 2, 3}), first);
  EXPECT_EQ(ask(*b, flat, {1, 2, 3}), first);
  ask(*a, other, {4, 5});
  EXPECT_EQ(initial_of(*a), flat);
}

TEST(Task, ExceptionsBecomeErrors) {
  Tiny tiny;
  const auto error_of = [&](const auto& loss) {
    Task task = tiny.task();
    task.loss = loss;
    const auto source = make_source(std::move(task)).value();
    const std::vector<float> flat = initial_of(*source);
    std::vector<float> gradient(flat.size());
    const auto result =
        source->gradient({.samples = {1}, .parameters = {flat}, .gradient = {gradient}});
    return result ? std::string("no error") : to_string(result.error());
  };
  EXPECT_THAT(error_of([](const at::Tensor&) -> at::Tensor {
                throw std::runtime_error("no such file\nbacktrace");
              }),
              HasSubstr("computing a gradient: no such file; check that"));
  EXPECT_THAT(error_of([&](const at::Tensor&) { return tiny.images; }),
              HasSubstr("the loss must be a scalar"));
}

// Else `paceline check` and the simulator would speak of another model.
TEST(CatalogModel, HasTheCataloguesTensorsAndGivesLogits) {
  const at::NoGradGuard no_grad;
  for (const Model& entry : models()) {
    const auto layers = entry.layers({3, 32, 32}, 7).value();
    const CatalogModel model(layers, 4);
    const auto source = make_source({.tensors = model.tensors(),
                                     .samples = 1,
                                     .loss = [](const at::Tensor& x) { return x; }})
                            .value();
    EXPECT_EQ(source->tensors(), tensors(layers)) << entry.name;
    EXPECT_EQ(initial_of(*source), initial_values(tensors(layers), 4)) << entry.name;
    const at::Tensor logits = model.forward(at::rand({2, 3, 32, 32}));
    EXPECT_EQ(logits.sizes(), (at::IntArrayRef{2, 7})) << entry.name;
    EXPECT_TRUE(logits.isfinite().all().item<bool>()) << entry.name;
  }
}

// --- NativeSource computes what LibTorch does.

// Within 1e-5 of the largest.
void expect_near(std::span<const float> have, std::span<const float> want,
                 const std::string& what) {
  float largest = 0;
  for (const float value : want) largest = std::max(largest, std::abs(value));
  ASSERT_EQ(have.size(), want.size()) << what;
  for (std::size_t i = 0; i < want.size(); ++i) {
    ASSERT_NEAR(have[i], want[i], 1e-5F * largest) << what << " at " << i;
  }
}

std::vector<std::string> native_models() {
  std::vector<std::string> names;
  for (const Model& model : models()) {
    if (is_native(model.name, {1, 28, 28}, 10)) names.push_back(model.name);
  }
  return names;
}

core::SourcesFactory sources_of(auto make, const std::string& model, const std::string& data) {
  const auto read = [&](Split split) {
    return std::make_shared<const Dataset>(load(*find_data(data).value(), "", split).value());
  };
  return std::bind_front(make, model, read(Split::Train), read(Split::Test));
}

// Losses, gradients, accuracy, from the same beginning and after some training.
void expect_same(const std::string& model, const std::string& data) {
  const auto native = sources_of(make_native, model, data)(3).value();
  const auto torch = sources_of(make_torch, model, data)(3).value();
  std::vector<float> parameters = initial_of(*native.gradients);
  ASSERT_EQ(parameters, initial_of(*torch.gradients));
  for (std::uint64_t step = 0; step < 40; ++step) {
    Samples samples(step % 5 == 0 ? 1 : 32);
    std::iota(samples.begin(), samples.end(), 32 * step);
    const auto [a, have] = ask(*native.gradients, parameters, samples);
    const auto [b, want] = ask(*torch.gradients, parameters, samples);
    EXPECT_NEAR(a, b, 1e-5F * std::max(1.0F, b)) << model << " at step " << step;
    expect_near(have, want, cat(model, ", step ", step));
    for (std::size_t i = 0; i < want.size(); ++i) parameters[i] -= 0.05F * want[i];
  }
  const auto a = native.evaluation->evaluate(parameters).value();
  const auto b = torch.evaluation->evaluate(parameters).value();
  EXPECT_NEAR(a.loss.value(), b.loss.value(), 1e-5 * b.loss.value());
  EXPECT_GT(b.accuracy.value(), 0.2) << model;
  EXPECT_NEAR(a.accuracy.value(), b.accuracy.value(), 1.5 / 2000);  // a tie may be broken otherwise
}

TEST(Native, EqualsLibTorchOnFashionMnist) {
  EXPECT_THAT(native_models(), ::testing::ElementsAre("softmax", "mlp_small", "mlp"));
  for (const std::string& model : native_models()) expect_same(model, "fashion_mnist");
}

TEST(Native, EqualsLibTorchOnTheGeneratedData) {
  for (const std::string& model : native_models()) expect_same(model, "synthetic");
}

// Each thread of the simulator has a pair; what it gets must not depend on which thread it is.
TEST(Builtin, PairsShareDataAndGiveTheSameBitsOnEveryThread) {
  const auto make = sources_of(make_torch, "cnn", "synthetic");
  const auto work = [&make](std::uint64_t seed, Answer& got) {
    const auto pair = make(seed).value();
    std::vector<float> parameters = initial_of(*pair.gradients);
    for (int step = 0; step < 3; ++step) {
      got = ask(*pair.gradients, parameters, {1, 2, 3, 4});
      for (std::size_t i = 0; i < parameters.size(); ++i) parameters[i] -= 0.1F * got.gradient[i];
    }
    got.loss = static_cast<float>(pair.evaluation->evaluate(parameters).value().loss.value());
    EXPECT_EQ(at::get_num_threads(), 1);
  };
  std::vector<Answer> got(4);
  work(1, got[0]);
  {
    std::thread one([&] { work(1, got[1]); });
    std::thread two([&] { work(1, got[2]); });
    std::thread three([&] { work(2, got[3]); });
    one.join();
    two.join();
    three.join();
  }
  EXPECT_EQ(got[1], got[0]);
  EXPECT_EQ(got[2], got[0]);
  EXPECT_NE(got[3].gradient, got[0].gradient);
}

TEST(Builtin, MeasuresFashionMnistAndNamesWhatIsMissing) {
  EXPECT_EQ(load_examples("fashion_mnist", "/nowhere", Split::Train).error().code, Code::NotFound);
  EXPECT_EQ(load_examples("fashion", "", Split::Test).error().code, Code::InvalidArgument);
  const DataSource& source = *find_data("fashion_mnist").value();
  ASSERT_TRUE(std::filesystem::is_directory(source.default_path)) << source.fix;
  const Examples test = load_examples(source.name, "", Split::Test).value();
  const auto training = torch_source("cnn", test, 1).value();
  std::vector<float> parameters = initial_of(*training);
  const auto evaluation = torch_evaluation("cnn", test).value();
  ASSERT_EQ(evaluation->parameter_count(), parameters.size());
  const auto before = evaluation->evaluate(parameters).value();
  EXPECT_NEAR(before.accuracy.value(), 0.1, 0.1);
  EXPECT_NEAR(before.loss.value(), std::log(10), 1);
  std::ranges::fill(parameters, 0.0F);  // all classes alike
  const auto blank = evaluation->evaluate(parameters).value();
  EXPECT_DOUBLE_EQ(blank.accuracy.value(), 0.1);
  EXPECT_NEAR(blank.loss.value(), std::log(10), 1e-6);
}

}  // namespace train_test
}  // namespace paceline::trainers
