#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/base/time.h"

namespace paceline::core {

// One gradient that is asked for: which samples, with which parameters, and where it goes.
struct GradientTask {
  // Indices into the training set, in order: [batch].
  std::vector<std::uint64_t> samples;
  // The flat parameter vector in shards, float32, in the order of the model's parameter names.
  std::vector<std::span<const float>> parameters;
  // Where the gradient of the mean loss over the samples is written: shards of the same sizes.
  // For a buffer (TensorKind) its old values minus the new ones; zeros for what is frozen.
  std::vector<std::span<float>> gradient;
  // Of all chance in this batch (dropout): the same whoever computes it.
  std::uint64_t seed = 0;
  // True once nobody wants the gradient any more. The source looks between two layers, and then
  // gives an error that nobody reads. Null: it stays wanted.
  const std::atomic<bool>* cancelled = nullptr;

  bool is_cancelled() const { return cancelled != nullptr && *cancelled; }
};

struct GradientResult {
  float loss = 0;  // mean over the samples, before the update
  // Whether the gradient is finite, if the source looked when it copied it (base/finite.h). Null:
  // the worker looks, in a pass over memory of its own.
  std::optional<bool> is_finite{};
  // How long it took, if the source knows better than the worker, which sees when it asked.
  Duration took{};
  Duration waited{};         // before, for the run
  bool is_declined = false;  // OwnSteps: the program has ended before this step
};

// A program that trains a model by itself: a user's script. It makes the local steps, and the
// worker reads and writes the model between two of them. Each call waits for the program.
class OwnSteps {
 public:
  virtual ~OwnSteps() = default;
  // One step, on the samples at these positions of the run's stream. cancelled: as GradientTask has
  // it. Error: the run has ended, or has given the samples to another worker.
  virtual Result<GradientResult> step(std::uint64_t begin, std::uint64_t count,
                                      const std::atomic<bool>& cancelled) = 0;
  // The flat parameter vector, in shards.
  virtual void read(const std::vector<std::span<float>>& model) = 0;
  virtual void write(const std::vector<std::span<const float>>& model) = 0;
  // The gradient of the last step, in shards, which the servers apply. Returns the learning rate of
  // each group of parameters; none, if the gradient is not finite.
  virtual std::vector<float> gradient(const std::vector<std::span<float>>& gradient) = 0;
  // The state of its optimizer, for other workers and for a checkpoint. Null: it has none.
  virtual Payload optimizer() { return nullptr; }
  virtual void set_optimizer(const Payload&) {}
};

// What the servers' optimizer begins with, as optim::ShardOptimizer has it: of the whole model.
struct OptimizerStart {
  Payload vectors;  // float32, one after the other, [parameter_count] each; null: it is fresh
  std::vector<float> scalars;
};

// Parameters in, gradient out. train/ implements it with LibTorch; the simulator and tests with a
// few lines, so that the roles train for real without LibTorch in sight.
class GradientSource {
 public:
  virtual ~GradientSource() = default;
  // Floats in the flat parameter vector.
  virtual std::uint64_t parameter_count() const = 0;
  // What the flat vector is made of, in order.
  virtual std::vector<Tensor> tensors() const {
    return {{.name = "parameters", .shape = {parameter_count()}}};
  }
  // The parameters that a run with this seed begins with: float32 [parameter_count].
  virtual void initial_parameters(std::span<float> parameters) = 0;
  virtual OptimizerStart optimizer_start() { return {}; }  // once
  virtual Result<GradientResult> gradient(const GradientTask& task) = 0;
  // Null: the run's optimizer makes the local steps, from gradients.
  virtual OwnSteps* own_steps() { return nullptr; }
};

struct EvaluationResult {
  double accuracy = 0;  // share of the test set that is right, 0..1
  double loss = 0;      // mean
};

// Measures parameters on data that is never trained on.
class Evaluation {
 public:
  virtual ~Evaluation() = default;
  virtual std::uint64_t parameter_count() const = 0;
  virtual Result<EvaluationResult> evaluate(std::span<const float> parameters) = 0;
};

// What one thread of the laboratory trains and measures with.
struct Sources {
  std::unique_ptr<GradientSource> gradients;
  std::unique_ptr<Evaluation> evaluation;  // null: nothing is measured
};
// seed: of the initial parameters. May be called from several threads.
using SourcesFactory = std::function<Result<Sources>(std::uint64_t seed)>;

}  // namespace paceline::core
