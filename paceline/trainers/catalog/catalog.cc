#include "paceline/trainers/catalog/catalog.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

void softmax(Network& net, std::int64_t classes) { net.flatten().dense("dense", classes); }

auto mlp(std::vector<std::int64_t> widths) {
  return [widths = std::move(widths)](Network& net, std::int64_t classes) {
    net.flatten();
    int number = 0;
    for (const std::int64_t width : widths) net.dense(cat("dense", ++number), width).relu();
    net.dense(cat("dense", ++number), classes);
  };
}

Result<std::vector<std::int64_t>> parse_widths(std::string_view text) {
  constexpr std::uint64_t kMaxWidth = 1U << 14U;
  constexpr std::size_t kMaxLayers = 100;
  std::vector<std::int64_t> widths;
  for (const std::string_view part : split(text, ',')) {
    const std::uint64_t width = parse_uint(trim(part)).value_or(0);
    if (width == 0 || width > kMaxWidth || widths.size() == kMaxLayers) {
      return invalid(cat("expected layer widths such as 64,32, got '", text, "'"),
                     cat("give at most ", kMaxLayers, " widths from 1 to ", kMaxWidth));
    }
    widths.push_back(static_cast<std::int64_t>(width));
  }
  return widths;
}

void lenet(Network& net, std::int64_t classes) {
  net.conv("conv1", 6, 5, 1, 2, true).relu().max_pool(2, 2, 0);
  net.conv("conv2", 16, 5, 1, 0, true).relu().max_pool(2, 2, 0);
  net.flatten().dense("dense1", 120).relu().dense("dense2", 84).relu().dense("dense3", classes);
}

void cnn(Network& net, std::int64_t classes) {
  net.conv("conv1", 16, 3, 1, 1, true).relu().max_pool(2, 2, 0);
  net.conv("conv2", 32, 3, 1, 1, true).relu().max_pool(2, 2, 0);
  net.flatten().dense("dense1", 64).relu().dense("dense2", classes);
}

void alexnet_small(Network& net, std::int64_t classes) {
  net.conv("conv1", 32, 5, 1, 2, true).relu().max_pool(3, 2, 1);
  net.conv("conv2", 32, 5, 1, 2, true).relu().max_pool(3, 2, 1);
  net.conv("conv3", 64, 5, 1, 2, true).relu().max_pool(3, 2, 1);
  net.flatten().dense("dense1", 64).relu().dense("dense2", classes);
}

// He et al. 2016, section 4.2: 6n + 2 layers, three stages of n blocks, 16, 32 and 64 channels.
template <int kBlocks>
void resnet(Network& net, std::int64_t classes) {
  net.conv("conv1", 16, 3, 1, 1, false).batch_norm("norm1").relu();
  for (int stage = 0; stage < 3; ++stage) {
    const std::int64_t channels = std::int64_t{16} << stage;
    for (int block = 0; block < kBlocks; ++block) {
      const std::int64_t stride = stage > 0 && block == 0 ? 2 : 1;
      const std::string at = cat("stage", stage + 1, ".", block, ".");
      Network body(net.shape());
      body.conv(at + "conv1", channels, 3, stride, 1, false).batch_norm(at + "norm1").relu();
      body.conv(at + "conv2", channels, 3, 1, 1, false).batch_norm(at + "norm2");
      net.residual(std::move(body), stride).relu();
    }
  }
  net.mean_pool().flatten().dense("dense", classes);
}

// Simonyan and Zisserman 2015, configuration D. The dense layers have 512 units because the images
// are small.
void vgg16(Network& net, std::int64_t classes) {
  constexpr std::array<std::pair<int, int>, 5> kStages{
      {{64, 2}, {128, 2}, {256, 3}, {512, 3}, {512, 3}}};
  int number = 0;
  for (const auto& [channels, layers] : kStages) {
    for (int i = 0; i < layers; ++i) {
      ++number;
      net.conv(cat("conv", number), channels, 3, 1, 1, false)
          .batch_norm(cat("norm", number))
          .relu();
    }
    net.max_pool(2, 2, 0);
  }
  net.flatten().dense("dense1", 512).relu().dense("dense2", 512).relu().dense("dense3", classes);
}

void collect(std::span<const Layer> layers, std::vector<Tensor>& out) {
  for (const Layer& layer : layers) {
    const auto n = static_cast<std::uint64_t>(layer.out.channels);
    const auto in = static_cast<std::uint64_t>(layer.in.channels);
    const auto kernel = static_cast<std::uint64_t>(layer.kernel);
    const auto add = [&](const char* name, std::vector<std::uint64_t> shape) {
      out.push_back({.name = layer.name + name, .shape = std::move(shape)});
    };
    if (layer.op == Op::Conv) add(".weight", {n, in, kernel, kernel});
    if (layer.op == Op::Dense) add(".weight", {n, in});
    if (layer.op == Op::BatchNorm) add(".weight", {n});
    if (layer.bias) add(".bias", {n});
    if (layer.op == Op::BatchNorm) {
      add(".running_mean", {n});
      add(".running_var", {n});
      add(".num_batches_tracked", {});
      for (std::size_t i = out.size() - 3; i < out.size(); ++i) out[i].kind = TensorKind::Buffer;
      out.back().saved_as = "I64";
    }
    collect(layer.body, out);
  }
}

}  // namespace

std::string to_string(const Shape& shape) {
  return cat(shape.channels, " x ", shape.height, " x ", shape.width);
}

Network& Network::add(Layer layer, const Shape& out) {
  layer.in = shape_;
  layer.out = shape_ = out;
  layers_.push_back(std::move(layer));
  return *this;
}

Network& Network::slide(Layer layer, std::int64_t channels) {
  const auto along = [&](std::int64_t size) {
    const std::int64_t room = size + 2 * layer.padding - layer.kernel;
    return room < 0 ? std::int64_t{0} : room / layer.stride + 1;
  };
  const Shape out{channels, along(shape_.height), along(shape_.width)};
  if (out.size() == 0 && error_.empty()) {
    error_ = cat(layer.name.empty() ? "a pooling layer" : layer.name, " gets ", to_string(shape_));
  }
  return add(std::move(layer), out);
}

Network& Network::conv(std::string name, std::int64_t out, std::int64_t kernel, std::int64_t stride,
                       std::int64_t padding, bool bias) {
  return slide({.op = Op::Conv,
                .name = std::move(name),
                .kernel = kernel,
                .stride = stride,
                .padding = padding,
                .bias = bias},
               out);
}

Network& Network::max_pool(std::int64_t kernel, std::int64_t stride, std::int64_t padding) {
  return slide({.op = Op::MaxPool, .kernel = kernel, .stride = stride, .padding = padding},
               shape_.channels);
}

Network& Network::dense(std::string name, std::int64_t out) {
  PACELINE_CHECK(shape_.height <= 1 && shape_.width <= 1, "dense layers come after flatten");
  return add({.op = Op::Dense, .name = std::move(name), .bias = true}, {out, 1, 1});
}

Network& Network::batch_norm(std::string name) {
  return add({.op = Op::BatchNorm, .name = std::move(name), .bias = true}, shape_);
}

Network& Network::relu() { return add({.op = Op::Relu}, shape_); }
Network& Network::mean_pool() { return add({.op = Op::MeanPool}, {shape_.channels, 1, 1}); }
Network& Network::flatten() { return add({.op = Op::Flatten}, {shape_.size(), 1, 1}); }

Network& Network::residual(Network body, std::int64_t stride) {
  if (error_.empty()) error_ = body.error_;
  return add({.op = Op::Residual, .stride = stride, .body = std::move(body.layers_)}, body.shape_);
}

Result<std::vector<Layer>> Model::layers(const Shape& image, std::int64_t classes) const {
  constexpr std::int64_t kMax = 1 << 16;  // Beyond any real model, yet nothing overflows.
  const auto sane = [](std::int64_t n) { return n >= 1 && n <= kMax; };
  if (!sane(image.channels) || !sane(image.height) || !sane(image.width) || !sane(classes)) {
    return invalid(cat("images of ", to_string(image), " in ", classes, " classes are invalid"),
                   cat("each number is from 1 to ", kMax));
  }
  Network network(image);
  build(network, classes);
  if (network.error().empty()) return network.layers();
  return invalid(cat(name, " on images of ", to_string(image),
                     ": the images are too small for the model: ", network.error()),
                 "use a smaller model or larger images");
}

std::span<const Model> models() {
  static const std::vector<Model> all{
      {"softmax", "one dense layer: logistic regression of several classes", "Cox 1966",
       "synthetic", softmax},
      {"mlp_small", "dense 32, dense; ReLU between", "Rumelhart, Hinton and Williams 1986",
       "synthetic", mlp({32})},
      {"mlp", "dense 128, dense 64, dense; ReLU between. mlp:256,32 has other widths",
       "Rumelhart, Hinton and Williams 1986", "mnist", mlp({128, 64})},
      {"lenet",
       "conv 6 and conv 16 (5x5, max pooling), dense 120, dense 84, dense; LeNet-5 with ReLU and "
       "max pooling in place of tanh and trained pooling",
       "LeCun et al. 1998, section II.B", "mnist", lenet},
      {"cnn", "conv 16 and conv 32 (3x3, max pooling), dense 64, dense", "Paceline",
       "fashion_mnist", cnn},
      {"alexnet_small",
       "the downsized AlexNet of the DSSP and ElasticBSP papers, three convolutions and two dense "
       "layers: conv 32, conv 32, conv 64 (5x5, max pooling 3x3 by 2), dense 64, dense; the papers "
       "give no widths, these are cuda-convnet's for CIFAR-10",
       "Krizhevsky, Sutskever and Hinton 2012; Zhao et al. 2019", "cifar10", alexnet_small},
      {"resnet20", "CIFAR ResNet of 6n+2 layers, n = 3, shortcuts without parameters",
       "He et al. 2016, section 4.2", "cifar10", resnet<3>},
      {"resnet50",
       "CIFAR ResNet of 6n+2 layers, n = 8: not the ImageNet network of bottlenecks that bears the "
       "same number",
       "He et al. 2016, section 4.2", "cifar100", resnet<8>},
      {"resnet110", "CIFAR ResNet of 6n+2 layers, n = 18, shortcuts without parameters",
       "He et al. 2016, section 4.2", "cifar100", resnet<18>},
      {"vgg16",
       "13 convolutions (3x3) with batch norm, three dense layers (512, 512, classes); no dropout",
       "Simonyan and Zisserman 2015, configuration D; Ioffe and Szegedy 2015", "cifar10", vgg16},
  };
  return all;
}

Result<const Model*> find_model(std::string_view name) {
  std::vector<std::string> names;
  for (const Model& model : models()) {
    if (model.name == name) return &model;
    names.push_back(model.name);
  }
  const std::string near = nearest(name, names);
  return invalid(cat("no model is called \"", name, "\""),
                 near.empty() ? cat("there are ", join(names)) : cat("did you mean ", near, "?"));
}

Result<std::vector<Layer>> layers_of(std::string_view model, const Shape& image,
                                     std::int64_t classes) {
  if (constexpr std::string_view kMlp = "mlp:"; model.starts_with(kMlp)) {
    const auto widths = parse_widths(model.substr(kMlp.size()));
    if (!widths) return fail(widths.error());
    return Model{.name = std::string(model), .build = mlp(*widths)}.layers(image, classes);
  }
  const auto found = find_model(model);
  return found ? (*found)->layers(image, classes) : fail(found.error());
}

std::vector<Tensor> tensors(std::span<const Layer> layers) {
  std::vector<Tensor> out;
  collect(layers, out);
  std::ranges::stable_sort(out, {}, &Tensor::kind);
  return out;
}

Result<std::vector<Tensor>> tensors(std::string_view model, const Shape& image,
                                    std::int64_t classes) {
  return layers_of(model, image, classes).map([](const auto& layers) { return tensors(layers); });
}

Result<std::uint64_t> parameter_count(std::string_view model, const Shape& image,
                                      std::int64_t classes) {
  return tensors(model, image, classes).map([](const auto& list) { return float_count(list); });
}

Result<std::string> model_with(std::span<const Tensor> wanted, const Shape& image,
                               std::int64_t classes) {
  std::vector<std::string> widths;  // The biases of an MLP show the widths of its layers.
  for (std::size_t bias = 1; bias + 1 < wanted.size(); bias += 2)
    widths.push_back(cat(wanted[bias].size()));
  std::vector<std::string> names;
  for (const Model& model : models()) names.push_back(model.name);
  names.push_back(cat("mlp:", join(widths, ",")));
  for (const std::string& name : names) {
    const auto own = tensors(name, image, classes);
    if (own && std::ranges::equal(*own, wanted)) return name;
  }
  return fail(Code::Corruption, "the model does not fit its schema", "train it again");
}

std::vector<float> initial_values(std::span<const Tensor> tensors, std::uint64_t seed) {
  std::vector<float> flat;
  const Rng root(seed);
  for (const Tensor& tensor : tensors) {
    const std::vector<std::uint64_t>& shape = tensor.shape;
    if (shape.size() < 2) {
      const bool is_scale = tensor.name.ends_with("weight") || tensor.name.ends_with("var");
      flat.insert(flat.end(), tensor.size(), is_scale ? 1.0F : 0.0F);
      continue;
    }
    const std::uint64_t window = tensor.size() / (shape[0] * shape[1]);
    const std::uint64_t fans = (shape[0] + shape[1]) * window;
    const double bound = std::sqrt(6.0 / static_cast<double>(fans));
    Rng rng = root.stream("initial " + tensor.name);
    for (std::uint64_t i = 0; i < tensor.size(); ++i) {
      flat.push_back(static_cast<float>(bound * (2.0 * rng.unit() - 1.0)));
    }
  }
  return flat;
}

bool is_native(std::span<const Layer> layers) {
  return std::ranges::all_of(layers, [](const Layer& layer) {
    return layer.op == Op::Flatten || layer.op == Op::Dense || layer.op == Op::Relu;
  });
}

bool is_native(std::string_view model, const Shape& image, std::int64_t classes) {
  const auto layers = layers_of(model, image, classes);
  return layers && is_native(*layers);
}

}  // namespace paceline::trainers
