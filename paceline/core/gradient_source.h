#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/core/table.h"

namespace paceline::core {

// A source calls this during the backward pass, when the flat gradient is final from `offset` to
// its end. The worker can then send that part early. A higher offset than before withdraws the
// earlier calls.
using OnFinal = std::function<void(std::uint64_t offset)>;

// A task asks for one gradient. It names the samples and the parameters, and where the result goes.
struct GradientTask {
  // Indices into the training set, in order.
  std::vector<std::uint64_t> samples;
  // The flat float32 parameter vector in shards, in the order of the model's parameter names. It
  // ends in front of the first table.
  std::vector<std::span<const float>> parameters;
  // Output: the gradient of the mean loss, in shards of the same sizes. For a buffer (TensorKind)
  // the source writes the old values minus the new ones. For a frozen tensor it writes zeros.
  std::vector<std::span<float>> gradient;
  // Seed of all randomness in the batch, such as dropout.
  std::uint64_t seed = 0;
  // Becomes true when nobody needs the gradient. The source checks it between two layers, and then
  // returns an error. It may be null.
  const std::atomic<bool>* cancelled = nullptr;
  OnFinal on_final = {};  // May be empty.
  std::span<const Table> tables = {};
  std::span<RowGradient> table_gradients = {};  // [tables] Output. They start without rows.

  bool is_cancelled() const { return cancelled != nullptr && *cancelled; }
  // Copies a flat gradient into the shards.
  void write_gradient(std::span<const float> flat) const {
    for (const std::span<float> shard : gradient) {
      std::copy_n(flat.begin(), shard.size(), shard.begin());
      flat = flat.subspan(shard.size());
    }
  }
};

struct GradientResult {
  float loss = 0;  // The mean over the samples, before the update.
  // Of the trained tensors. It is not finite if any value is not, also of a buffer. A source that
  // takes it while it copies the values saves the trainer a pass.
  std::optional<double> squared_norm{};
};

// Says where a model lies.
struct ModelDevice {
  const void* address = nullptr;  // Of some weights on an accelerator. Null for the CPU.
  std::string torch_folder = {};  // Folder of PyTorch's libraries, near which NVRTC lies.
};

// A source is a model with its data: it turns parameters into a gradient. ModelTrainer makes a
// Trainer of it. A source keeps no state of the training, so simulated workers can share one.
class GradientSource {
 public:
  virtual ~GradientSource() = default;
  virtual ModelDevice device() const { return {}; }
  // Counts the floats in the flat parameter vector.
  virtual std::uint64_t parameter_count() const = 0;
  // Lists the tensors of the flat vector, in order.
  virtual std::vector<Tensor> tensors() const {
    return {{.name = "parameters", .shape = {parameter_count()}}};
  }
  // Writes the parameters that a run starts from.
  virtual void initial_parameters(std::span<float> parameters) = 0;
  // A source with a copy of its own copies the changed rows here. Each step calls this, even one
  // that computes no gradient.
  virtual void update_tables(std::span<const Table> /*tables*/) {}
  virtual Result<GradientResult> gradient(const GradientTask& task) = 0;
};

// A model leaves out the metrics that it does not have. For example, a regression has no accuracy.
struct EvaluationResult {
  std::optional<double> accuracy = {};  // Share of correct predictions, from 0 to 1.
  std::optional<double> loss = {};      // The mean over the test set.
  // [classes] Share of each class's test samples that the model predicts correctly. It is NaN for a
  // class without test samples. Empty if unknown.
  std::vector<double> recall = {};
};

// An Evaluation measures parameters on data that is never trained on.
class Evaluation {
 public:
  virtual ~Evaluation() = default;
  virtual std::uint64_t parameter_count() const = 0;
  virtual Result<EvaluationResult> evaluate(std::span<const float> parameters) = 0;
};

// One thread of the simulator trains and measures with these.
struct Sources {
  std::unique_ptr<GradientSource> gradients;
  std::unique_ptr<Evaluation> evaluation;  // Null if nothing is measured.
};
// The seed decides the initial parameters. Several threads may call a factory at once.
using SourcesFactory = std::function<Result<Sources>(std::uint64_t seed)>;

}  // namespace paceline::core
