// Trains a model as workers and servers do, for test_models.py to compare with PyTorch.
//
//   train_dump FOLDER STEPS CHANNELS HEIGHT WIDTH CLASSES MODEL     MODEL: of the catalogue, or
//   "own"
//
// Reads images.f32; image i is of class i mod CLASSES. Reads given.safetensors, if it is there, as
// the model to begin with. Each step is one update by the gradient of all images, with a learning
// rate of 1. Writes training.f32 (logits of the first step) and final.safetensors. Writes
// evaluation.f32 (logits of a new model that was loaded from there) and prints its accuracy.

#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <filesystem>
#include <fstream>
#include <functional>
#include <iterator>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paceline/store/checkpoint.h"
#include "paceline/trainers/libtorch/model.h"
#include "paceline/trainers/libtorch/worker_main.h"

namespace {

using namespace paceline;  // NOLINT: a small program

std::vector<float> read(const std::string& path) {
  std::ifstream in(path, std::ios::binary);
  const std::string bytes{std::istreambuf_iterator<char>(in), {}};
  std::vector<float> values(bytes.size() / sizeof(float));
  std::memcpy(values.data(), bytes.data(), values.size() * sizeof(float));
  return values;
}

void write(const std::string& path, const torch::Tensor& tensor) {
  const torch::Tensor flat = tensor.detach().contiguous();
  std::ofstream(path, std::ios::binary)
      .write(static_cast<const char*>(flat.const_data_ptr()),
             static_cast<std::streamsize>(flat.nbytes()));
}

// A module of a user's own, with all that a module may have.
struct OwnImpl : torch::nn::Module {
  OwnImpl(std::int64_t channels, std::int64_t classes)
      : conv(register_module("conv", torch::nn::Conv2d(channels, 8, 3))),
        norm(register_module("norm", torch::nn::BatchNorm1d(8))),
        mix(register_module("first", torch::nn::Linear(8, 8))),
        out(register_module("out", torch::nn::Linear(8, classes))),
        scale(register_parameter("scale", torch::full({8}, 1.1), /*requires_grad=*/false)),
        seen(register_buffer("seen", torch::zeros({}, torch::kLong))) {
    register_module("second", mix);  // tied
  }
  torch::Tensor forward(const torch::Tensor& images) {
    if (is_training()) seen += images.size(0);
    const torch::Tensor x = norm(conv(images).relu().amax({2, 3})) * scale;
    return out(mix(torch::dropout(mix(x).relu(), 0.1, is_training())).relu());
  }
  torch::nn::Conv2d conv;
  torch::nn::BatchNorm1d norm;
  torch::nn::Linear mix;
  torch::nn::Linear out;
  torch::Tensor scale;
  torch::Tensor seen;
};
TORCH_MODULE(Own);

struct Setting {
  std::string folder;
  int steps = 1;
  float lr = 1;
  trainers::Shape shape;
  std::int64_t classes = 1;
  std::string model;
};

struct Made {
  std::vector<trainers::NamedTensor> tensors;
  std::function<void(bool)> set_training;
  std::function<torch::Tensor(const torch::Tensor&)> forward;
};

Made make(const Setting& setting) {
  if (setting.model == "own") {
    Own net(setting.shape.channels, setting.classes);
    return {trainers::tensors_of(*net), [net](bool on) mutable { net->train(on); },
            [net](const torch::Tensor& x) mutable { return net->forward(x); }};
  }
  const auto layers =
      trainers::find_model(setting.model).value()->layers(setting.shape, setting.classes).value();
  const auto net = std::make_shared<trainers::CatalogModel>(layers, 1);
  return {net->tensors(), [net](bool on) { net->set_training(on); },
          [net](const torch::Tensor& x) { return net->forward(x); }};
}

// As the servers do it.
void update(std::span<float> parameters, std::span<const float> gradient,
            const std::vector<Tensor>& tensors, float lr) {
  std::size_t i = 0;
  for (const Tensor& tensor : tensors) {
    const float rate = tensor.kind == TensorKind::Trained ? lr : 1;
    for (const std::size_t end = i + tensor.size(); i < end; ++i) {
      if (tensor.kind != TensorKind::Frozen) parameters[i] -= rate * gradient[i];
    }
  }
}

void run(const Setting& setting) {
  torch::manual_seed(1);
  std::vector<float> pixels = read(setting.folder + "images.f32");
  const trainers::Shape& shape = setting.shape;
  const auto count = static_cast<std::int64_t>(pixels.size()) / shape.size();
  const torch::Tensor images =
      torch::from_blob(pixels.data(), {count, shape.channels, shape.height, shape.width});
  const torch::Tensor labels = torch::arange(count).remainder(setting.classes);

  const Made first = make(setting);
  const std::string given = setting.folder + "given.safetensors";
  if (std::filesystem::exists(given)) trainers::load_tensors(first.tensors, given);
  torch::Tensor logits;
  const auto source =
      trainers::make_source(
          {.tensors = first.tensors,
           .set_training = first.set_training,
           .samples = static_cast<std::uint64_t>(count),
           .loss =
               [&](const torch::Tensor& indices) {
                 const torch::Tensor x = first.forward(images.index_select(0, indices));
                 if (!logits.defined()) logits = x.detach().clone();
                 return torch::cross_entropy_loss(x, labels.index_select(0, indices));
               }})
          .value();
  core::GradientTask task;
  for (std::uint64_t i = 0; i < static_cast<std::uint64_t>(count); ++i) task.samples.push_back(i);
  const MutablePayload parameters = HeapPool().take(source->parameter_count() * sizeof(float));
  source->initial_parameters(floats(parameters));
  std::vector<float> gradient(source->parameter_count());
  task.parameters = {floats(parameters)};
  task.gradient = {gradient};
  for (int step = 0; step < setting.steps; ++step) {
    task.seed = static_cast<std::uint64_t>(step);
    const auto result = source->gradient(task);
    TORCH_CHECK(result, to_string(result.error()));
    TORCH_CHECK(std::isfinite(result->squared_norm.value()), "the gradient is finite");
    update(floats(parameters), gradient, source->tensors(), setting.lr);
  }
  write(setting.folder + "training.f32", logits);
  core::Save save{.when = core::Save::When::Complete};
  save.checkpoint.shards = {{source->parameter_count(), parameters}};
  save.checkpoint.tensors = source->tensors();
  const auto path = store::write_checkpoint(setting.folder, save, "samples");

  const Made again = make(setting);
  trainers::load_tensors(again.tensors, path.value().string());
  again.set_training(false);
  const torch::NoGradGuard no_grad;
  const torch::Tensor measured = again.forward(images);
  write(setting.folder + "evaluation.f32", measured);
  std::printf("%.4f\n", measured.argmax(1).eq(labels).to(torch::kDouble).mean().item<double>());
}

}  // namespace

int main(int argc, char** argv) try {
  if (argc != 9) return EXIT_FAILURE;
  run({std::string(argv[1]) + "/",
       std::atoi(argv[2]),
       std::strtof(argv[3], nullptr),
       {std::atoll(argv[4]), std::atoll(argv[5]), std::atoll(argv[6])},
       std::atoll(argv[7]),
       argv[8]});
  return EXIT_SUCCESS;
} catch (const std::exception& error) {
  std::fprintf(stderr, "%s\n", error.what());
  return EXIT_FAILURE;
}
