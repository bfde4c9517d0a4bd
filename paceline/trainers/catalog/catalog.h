#pragma once

#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

// The catalog describes the built-in models as layers, without LibTorch. So the coordinator, the
// servers and `paceline list models` know their names and shapes. model.cc computes with the same
// layers.
namespace paceline::trainers {

// One image, or what a layer makes of it.
struct Shape {
  std::int64_t channels = 0;
  std::int64_t height = 0;
  std::int64_t width = 0;
  std::int64_t size() const { return channels * height * width; }
  bool operator==(const Shape&) const = default;
};
std::string to_string(const Shape& shape);  // "3 x 32 x 32"

enum class Op : std::uint8_t { Conv, Dense, BatchNorm, Relu, MaxPool, MeanPool, Flatten, Residual };

struct Layer {
  Op op = Op::Relu;
  std::string name = {};  // Name of a layer with parameters, such as "stage1.0.conv1".
  Shape in = {};
  Shape out = {};
  // For Conv and MaxPool. A Residual has the stride of its whole body.
  std::int64_t kernel = 1;
  std::int64_t stride = 1;
  std::int64_t padding = 0;
  bool bias = false;  // For Conv and Dense.
  // Residual: out = body(in) + shortcut(in). The shortcut has no parameters ("option A" of He et
  // al. 2016): every stride-th row and column, new channels zero, half of them on either side.
  std::vector<Layer> body = {};
};

struct Model {
  std::string name;
  std::string doc;
  std::string source;
  std::string data;  // The data set that the model is made for.
  // Returns the layers for images of this shape. Images that are too small are an error.
  Result<std::vector<Layer>> layers(const Shape& image, std::int64_t classes) const;
  // layers() calls this to fill in a network.
  std::function<void(class Network& network, std::int64_t classes)> build;
};

// Collects layers, following the shape through them. The first layer that the image is too small
// for is remembered as the error.
class Network {
 public:
  explicit Network(const Shape& image) : shape_(image) {}

  Network& conv(std::string name, std::int64_t out, std::int64_t kernel, std::int64_t stride,
                std::int64_t padding, bool bias);
  Network& dense(std::string name, std::int64_t out);
  Network& batch_norm(std::string name);
  Network& relu();
  Network& max_pool(std::int64_t kernel, std::int64_t stride, std::int64_t padding);
  Network& mean_pool();  // Averages over the whole image.
  Network& flatten();
  Network& residual(Network body, std::int64_t stride);

  const Shape& shape() const { return shape_; }
  const std::vector<Layer>& layers() const { return layers_; }
  const std::string& error() const { return error_; }

 private:
  Network& add(Layer layer, const Shape& out);
  Network& slide(Layer layer, std::int64_t channels);

  Shape shape_;
  std::vector<Layer> layers_;
  std::string error_;
};

std::span<const Model> models();
// An error suggests the nearest name.
Result<const Model*> find_model(std::string_view name);
// Takes the name of a model, or the widths of hidden layers, as in "mlp:64,32".
Result<std::vector<Layer>> layers_of(std::string_view model, const Shape& image,
                                     std::int64_t classes);

// Lists the tensors in the order of the flat vector: first the trained ones, then batch norm's
// running statistics. Their names are those of PyTorch's state_dict().
std::vector<Tensor> tensors(std::span<const Layer> layers);
Result<std::vector<Tensor>> tensors(std::string_view model, const Shape& image,
                                    std::int64_t classes);
Result<std::uint64_t> parameter_count(std::string_view model, const Shape& image,
                                      std::int64_t classes);

// Returns the name of the model that has these tensors, such as "resnet20" or "mlp:64,32".
Result<std::string> model_with(std::span<const Tensor> tensors, const Shape& image,
                               std::int64_t classes);

// Makes the initial parameters, which are the same on every machine. Weights are uniform in [-a, a]
// with a = sqrt(6 / (fan_in + fan_out)) (Glorot and Bengio 2010). Batch norm's weights and
// variances are 1, and all else is 0. Each tensor has a random stream of its own, named after it.
std::vector<float> initial_values(std::span<const Tensor> tensors, std::uint64_t seed);

// Returns whether the model has only Flatten, Dense and Relu, and so trains without LibTorch.
bool is_native(std::span<const Layer> layers);
bool is_native(std::string_view model, const Shape& image, std::int64_t classes);
inline constexpr const char* kGetLibTorch =
    "run `make build` in a clone of Paceline, which installs LibTorch, and use "
    "build/release/bin/paceline";
inline const std::string kWithoutLibTorch =
    std::string(kGetLibTorch) + ". Or add `--set model.name=mlp`";

// Maps the inputs of up to kMaxPredictions samples to their logits, or their standardized targets.
using Predictor = std::function<Result<std::vector<float>>(std::span<const float> inputs)>;
inline constexpr std::size_t kMaxPredictions = 256;

}  // namespace paceline::trainers
