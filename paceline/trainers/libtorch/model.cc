#include "paceline/trainers/libtorch/model.h"

#include <memory>
#include <utility>

#include <ATen/ops/arange.h>
#include <ATen/ops/batch_norm.h>
#include <ATen/ops/constant_pad_nd.h>
#include <ATen/ops/conv2d.h>
#include <ATen/ops/cross_entropy_loss.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/from_blob.h>
#include <ATen/ops/max_pool2d.h>

#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/libtorch/builtin.h"

namespace paceline::train {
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

CatalogModel::CatalogModel(std::vector<Layer> layers, std::uint64_t seed)
    : layers_(std::move(layers)) {
  const std::vector<Tensor> list = train::tensors(layers_);
  std::vector<float> values = initial_values(list, seed);
  float* from = values.data();
  for (const Tensor& what : list) {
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
  for (const Tensor& what : train::tensors(layers_)) {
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

// ---- on the catalogue's data ----

namespace {

struct Batch {
  at::Tensor images;
  at::Tensor labels;
};

// `indices` is an int64 tensor [n].
Batch batch_of(const Images& images, const at::Tensor& indices) {
  const Dataset& data = images.data();
  const std::int64_t count = indices.numel();
  const Shape& shape = data.shape;
  Batch batch{at::empty({count, shape.channels, shape.height, shape.width}, at::kFloat),
              at::empty({count}, at::kLong)};
  float* image = batch.images.mutable_data_ptr<float>();
  auto* label = batch.labels.mutable_data_ptr<std::int64_t>();
  const auto* index = indices.const_data_ptr<std::int64_t>();
  for (std::int64_t i = 0; i < count; ++i) {
    const auto sample = static_cast<std::uint64_t>(index[i]);
    image = images.copy(sample, image);
    label[i] = data.labels[sample];
  }
  return batch;
}

core::EvaluationResult measure(const CatalogModel& model, const Images& test) {
  const auto size = static_cast<std::int64_t>(test.data().size());
  double loss = 0;
  std::int64_t right = 0;
  for (const at::Tensor& indices : at::arange(size, at::kLong).split(kEvaluationBatch)) {
    const Batch batch = batch_of(test, indices);
    const at::Tensor logits = model.forward(batch.images);
    loss += at::cross_entropy_loss(logits, batch.labels, {}, at::Reduction::Sum).item<double>();
    right += logits.argmax(1).eq(batch.labels).sum().item<std::int64_t>();
  }
  return {.accuracy = static_cast<double>(right) / static_cast<double>(size),
          .loss = loss / static_cast<double>(size)};
}

Result<std::shared_ptr<const Images>> load_images(const Builtin& builtin, Split split) {
  const auto source = find_data(builtin.data);
  if (!source) return fail(source.error());
  auto data = load(**source, builtin.path, split);
  if (!data) return fail(data.error());
  return std::make_shared<const Images>(std::make_shared<const Dataset>(std::move(*data)));
}

// Returns a task that trains or evaluates the model on these images.
Result<Task> task_on(const Builtin& builtin, std::shared_ptr<const Images> images) {
  const auto layers = layers_of(builtin.model, images->data().shape, images->data().classes);
  if (!layers) return fail(layers.error());
  return try_make([&]() -> Task {
    const auto model = std::make_shared<CatalogModel>(*layers, builtin.seed);
    return {.tensors = model->tensors(),
            .set_training = [model](bool on) { model->set_training(on); },
            .samples = images->data().size(),
            .loss =
                [model, images](const at::Tensor& indices) {
                  const Batch batch = batch_of(*images, indices);
                  return at::cross_entropy_loss(model->forward(batch.images), batch.labels);
                },
            .evaluate = [model, images] { return measure(*model, *images); }};
  });
}

Result<std::unique_ptr<core::GradientSource>> source_on(const Builtin& builtin,
                                                        std::shared_ptr<const Images> images) {
  auto task = task_on(builtin, std::move(images));
  if (!task) return fail(task.error());
  return make_source(std::move(*task));
}

Result<std::unique_ptr<core::Evaluation>> evaluation_on(const Builtin& builtin,
                                                        std::shared_ptr<const Images> images) {
  auto task = task_on(builtin, std::move(images));
  if (!task) return fail(task.error());
  return make_evaluation(std::move(*task));
}

}  // namespace

Result<std::unique_ptr<core::GradientSource>> make_source(const Builtin& builtin) {
  auto images = load_images(builtin, Split::Train);
  if (!images) return fail(images.error());
  return source_on(builtin, std::move(*images));
}

Result<std::unique_ptr<core::Evaluation>> make_evaluation(const Builtin& builtin) {
  auto images = load_images(builtin, Split::Test);
  if (!images) return fail(images.error());
  return evaluation_on(builtin, std::move(*images));
}

Result<core::Sources> make_torch(std::string_view model, std::shared_ptr<const Dataset> train,
                                 std::shared_ptr<const Dataset> test, std::uint64_t seed) {
  const Builtin builtin{.model = std::string(model), .seed = seed};
  // Training and evaluation each get their own model, because they set different values and modes.
  auto gradients = source_on(builtin, std::make_shared<const Images>(std::move(train)));
  if (!gradients) return fail(gradients.error());
  auto evaluation = evaluation_on(builtin, std::make_shared<const Images>(std::move(test)));
  if (!evaluation) return fail(evaluation.error());
  return core::Sources{std::move(*gradients), std::move(*evaluation)};
}

}  // namespace paceline::train
