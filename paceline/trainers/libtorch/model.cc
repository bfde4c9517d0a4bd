#include "paceline/trainers/libtorch/model.h"

#include <algorithm>
#include <memory>
#include <utility>

#include <ATen/core/grad_mode.h>
#include <ATen/ops/arange.h>
#include <ATen/ops/batch_norm.h>
#include <ATen/ops/constant_pad_nd.h>
#include <ATen/ops/conv2d.h>
#include <ATen/ops/cross_entropy_loss.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/from_blob.h>
#include <ATen/ops/max_pool2d.h>

#include "paceline/trainers/catalog/class_scores.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/libtorch/builtin.h"

namespace paceline::trainers {
namespace {

// Images evaluated at once.
constexpr std::int64_t kEvaluationBatch = 256;
// PyTorch's defaults.
constexpr double kNormMomentum = 0.1;
constexpr double kNormEpsilon = 1e-5;

at::Tensor shortcut(const at::Tensor& in, const Layer& layer) {
  at::Tensor out = in;
  if (layer.stride != 1) {
    out = out.slice(2, 0, in.size(2), layer.stride).slice(3, 0, in.size(3), layer.stride);
  }
  const std::int64_t more = layer.out.channels - layer.in.channels;
  if (more != 0) out = at::constant_pad_nd(out, {0, 0, 0, 0, more / 2, more - more / 2});
  return out;
}

}  // namespace

CatalogModel::CatalogModel(const std::vector<Layer>& layers, std::uint64_t seed)
    : CatalogModel(layers, initial_values(trainers::tensors(layers), seed)) {}

CatalogModel::CatalogModel(std::vector<Layer> layers, std::vector<float> values)
    : layers_(std::move(layers)) {
  float* from = values.data();
  for (const Tensor& what : trainers::tensors(layers_)) {
    const std::vector<std::int64_t> shape(what.shape.begin(), what.shape.end());
    const auto format =
        shape.size() == 4 ? at::MemoryFormat::ChannelsLast : at::MemoryFormat::Contiguous;
    at::Tensor tensor = at::from_blob(from, shape, at::kFloat).clone(format);
    if (what.saved_as == "I64") tensor = tensor.to(at::kLong);
    tensor.requires_grad_(what.kind == TensorKind::Trained);
    tensors_.emplace(what.name, std::move(tensor));
    from += what.size();
  }
}

std::vector<NamedTensor> CatalogModel::tensors() const {
  std::vector<NamedTensor> tensors;
  for (const Tensor& what : trainers::tensors(layers_)) {
    tensors.push_back({what.name, tensors_.at(what.name), what.kind == TensorKind::Buffer});
  }
  return tensors;
}

at::Tensor CatalogModel::tensor(const Layer& layer, const char* name) const {
  const auto found = tensors_.find(layer.name + "." + name);
  return found == tensors_.end() ? at::Tensor() : found->second;
}

at::Tensor CatalogModel::forward(const at::Tensor& images) const {
  return run(layers_, images.contiguous(at::MemoryFormat::ChannelsLast));
}

at::Tensor CatalogModel::run(std::span<const Layer> layers, at::Tensor x) const {
  for (const Layer& layer : layers) {
    const at::Tensor weight = tensor(layer, "weight");
    const at::Tensor bias = tensor(layer, "bias");
    switch (layer.op) {
      case Op::Conv:
        x = at::conv2d(x, weight, bias, layer.stride, layer.padding);
        break;
      case Op::Dense:
        x = bias.addmm(x, weight.t());
        break;
      case Op::BatchNorm:
        if (is_training_) tensor(layer, "num_batches_tracked").add_(1);
        x = at::batch_norm(x, weight, bias, tensor(layer, "running_mean"),
                           tensor(layer, "running_var"), is_training_, kNormMomentum, kNormEpsilon,
                           /*cudnn_enabled=*/false);
        break;
      case Op::Relu:
        x = x.relu_();  // No layer before a ReLU needs its own output again.
        break;
      case Op::MaxPool:
        x = at::max_pool2d(x, layer.kernel, layer.stride, layer.padding);
        break;
      case Op::MeanPool:
        x = x.mean({2, 3}, /*keepdim=*/true);
        break;
      case Op::Flatten:
        x = x.flatten(1);
        break;
      case Op::Residual:
        x = run(layer.body, x).add(shortcut(x, layer));
        break;
    }
  }
  return x;
}

// ---- on a data set ----

namespace {

struct Batch {
  at::Tensor images;
  at::Tensor targets;  // float32 [n]
};

// `indices` is an int64 tensor [n].
Batch batch_of(const Examples& samples, const at::Tensor& indices) {
  const std::int64_t count = indices.numel();
  const Shape& shape = samples.shape;
  Batch batch{at::empty({count, shape.channels, shape.height, shape.width}, at::kFloat),
              at::empty({count}, at::kFloat)};
  float* const images = batch.images.mutable_data_ptr<float>();
  float* const targets = batch.targets.mutable_data_ptr<float>();
  const auto* index = indices.const_data_ptr<std::int64_t>();
  for (std::int64_t i = 0; i < count; ++i)
    targets[i] = samples.read(static_cast<std::uint64_t>(index[i]), images + i * shape.size());
  return batch;
}

at::Tensor mean_loss(const Examples& samples, const at::Tensor& outputs,
                     const at::Tensor& targets) {
  if (samples.is_regression()) return outputs.squeeze(1).sub(targets).square().mean();
  return at::cross_entropy_loss(outputs, targets.to(at::kLong));
}

core::EvaluationResult measure(const CatalogModel& model, const Examples& test) {
  ClassScores scores(static_cast<std::size_t>(test.outputs));
  double loss = 0;
  const auto size = static_cast<std::int64_t>(test.size);
  for (std::int64_t from = 0; from < size; from += kEvaluationBatch) {
    const std::int64_t count = std::min(kEvaluationBatch, size - from);
    const Batch batch = batch_of(test, at::arange(from, from + count, at::kLong));
    const at::Tensor outputs = model.forward(batch.images);
    loss += mean_loss(test, outputs, batch.targets).item<double>() * static_cast<double>(count);
    const at::Tensor predicted = outputs.argmax(1);
    for (std::int64_t i = 0; i < count && !test.is_regression(); ++i) {
      scores.add(static_cast<std::size_t>(batch.targets.const_data_ptr<float>()[i]),
                 static_cast<std::size_t>(predicted.const_data_ptr<std::int64_t>()[i]));
    }
  }
  return scores.result(test, loss);
}

// Returns a task that trains or evaluates the model on these samples.
Result<Task> task_on(std::string_view name, const Examples& samples, std::uint64_t seed) {
  const auto layers = layers_of(name, samples.shape, samples.outputs);
  if (!layers) return fail(layers.error());
  return try_make([&]() -> Task {
    const auto model = std::make_shared<CatalogModel>(*layers, seed);
    return {.tensors = model->tensors(),
            .set_training = [model](bool on) { model->set_training(on); },
            .samples = samples.size,
            .loss =
                [model, samples](const at::Tensor& indices) {
                  const Batch batch = batch_of(samples, indices);
                  return mean_loss(samples, model->forward(batch.images), batch.targets);
                },
            .evaluate = [model, samples] { return measure(*model, samples); }};
  });
}

}  // namespace

Result<std::unique_ptr<core::GradientSource>> torch_source(std::string_view model,
                                                           const Examples& train,
                                                           std::uint64_t seed) {
  return task_on(model, train, seed).and_then(make_source);
}

Result<std::unique_ptr<core::Evaluation>> torch_evaluation(std::string_view model,
                                                           const Examples& test) {
  return task_on(model, test, 0).and_then(make_evaluation);
}

Result<Predictor> torch_predictor(std::span<const Layer> layers,
                                  std::span<const float> parameters) {
  const auto model = std::make_shared<CatalogModel>(
      std::vector(layers.begin(), layers.end()), std::vector(parameters.begin(), parameters.end()));
  model->set_training(false);
  return [model,
          shape = layers.front().in](std::span<const float> inputs) -> Result<std::vector<float>> {
    try {
      const at::NoGradGuard no_grad;
      const std::int64_t count = std::ssize(inputs) / shape.size();
      const at::Tensor images = at::from_blob(const_cast<float*>(inputs.data()),
                                              {count, shape.channels, shape.height, shape.width});
      const at::Tensor outputs = model->forward(images).contiguous();
      const float* const first = outputs.const_data_ptr<float>();
      return std::vector(first, first + outputs.numel());
    } catch (const c10::Error& error) {
      return fail(Code::Refused, error.what_without_backtrace());
    }
  };
}

// Training and evaluation each get their own model, because they set different values and modes.
Result<core::Sources> make_torch(std::string_view model, std::shared_ptr<const Dataset> train,
                                 std::shared_ptr<const Dataset> test, std::uint64_t seed) {
  auto gradients = torch_source(model, examples_of(std::move(train)), seed);
  if (!gradients) return fail(gradients.error());
  auto evaluation = torch_evaluation(model, examples_of(std::move(test)));
  if (!evaluation) return fail(evaluation.error());
  return core::Sources{std::move(*gradients), std::move(*evaluation)};
}

}  // namespace paceline::trainers
