#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include <ATen/core/Tensor.h>

#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"
#include "paceline/worker.h"

// What a worker trains. Whoever writes a worker includes worker_main.h. This header sees only
// LibTorch's tensors, because torch/torch.h takes half a minute to compile.
namespace paceline::trainers {

struct NamedTensor {
  std::string name;  // The name in PyTorch's state_dict(), such as "conv1.weight".
  at::Tensor value;
  bool is_buffer = false;  // Otherwise the tensor is a parameter.
};

// A model, and the loss that it has on samples of a training set. make_task() fills one in.
struct Task {
  // The complete model. What the tensors hold when the task is handed over is what a run begins
  // with, so seed before you make the model (torch::manual_seed), the same for all workers.
  //   - Parameters with requires_grad are trained. A parameter without a gradient in a step has a
  //     gradient of zero there: weight decay and momentum still move it.
  //   - Other parameters are frozen: nothing changes them.
  //   - Buffers (batch norm's running statistics) are averaged over the workers by samples.
  //   - One tensor under two names (tied weights) is trained once and saved under both.
  // The tensors may be on one GPU. That has run only on a simulated device, never on a real GPU.
  // All values are sent as float32. Half precision and integers up to 2^24 stay exact; integers
  // are rounded when they arrive. Double precision is rounded to float32.
  std::vector<NamedTensor> tensors;
  // Like torch::nn::Module::train(). It gets true before a gradient and false before an evaluation.
  // It may be empty.
  std::function<void(bool on)> set_training = {};
  std::uint64_t samples = 0;  // Size of the training set.
  // The mean loss over the samples, a scalar to differentiate. indices: int64 [n], each < samples,
  // on the CPU.
  // May depend on the model, the samples and LibTorch's random numbers (dropout), which are seeded
  // for each batch: then equal seeds give equal runs.
  std::function<at::Tensor(const at::Tensor& indices)> loss;
  // Measures the model on test data; it may be empty. Gradients are off.
  std::function<core::EvaluationResult()> evaluate = {};
  // Free text on how the model's inputs are made. The saved model keeps it.
  std::string inputs = {};
  // Lets a host have only a part of the data, as worker::Model::partitions does. It may be empty.
  worker::Partitions partitions = {};
};

// LibTorch's exceptions end here and become errors. Only one thread at a time may use a source or
// an evaluation.
Result<Task> try_make(const std::function<Task()>& make);
Result<std::unique_ptr<core::GradientSource>> make_source(Task task);
Result<std::unique_ptr<core::Evaluation>> make_evaluation(Task task);

using worker::RunInfo;

// The main function of a worker with a model and data of one's own. `paceline train` starts it
// where the configuration says model.program. Everything random in `make` must follow from the
// seed. Exceptions of LibTorch end the process with their message.
int worker_main(int argc, char** argv, const std::function<Task(const RunInfo&)>& make);

// Fills the tensors with those of a model that a run has saved (checkpoints/final.safetensors).
// Throws if a tensor is missing in the file or has another shape.
void load_tensors(const std::vector<NamedTensor>& tensors, const std::string& path);

}  // namespace paceline::trainers
