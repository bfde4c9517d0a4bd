#include "paceline/trainers/eigen/native_source.h"

#include <algorithm>
#include <array>
#include <functional>
#include <utility>

#include <Eigen/Core>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/trainers/catalog/class_scores.h"
#include "paceline/trainers/eigen/multiplier.h"
#include "paceline/trainers/eigen/sharded_matrix.h"

// A gradient has the same bits on every x86-64 processor with AVX2 and fused multiply-add:
//   - Multiplier adds in one order, whatever the width of the vectors and the cuts of the shards.
//   - exp and log are Eigen's polynomials. The C library's versions differ between processors.
//   - Buffers are aligned, so vectorized loops always begin at the same element.
// Older processors round each product, so their last bits differ. On ARM and with -march=native,
// Eigen fuses the terms of exp and log, which also changes the last bits.
namespace paceline::trainers {
namespace {

using Eigen::Index;
using Matrix = Eigen::Matrix<float, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>;
using View = Eigen::Map<Matrix>;
using Buffer = Eigen::ArrayXf;  // aligned
using Mode = Multiplier::Mode;

// Samples computed at once. A larger batch runs in pieces and needs no extra memory.
constexpr Index kRows = 256;
static_assert(kRows >= kMaxPredictions);
constexpr Index kPacket = 16;  // floats; a multiple of every instruction set's vector

Index padded(Index size) { return (size + kPacket - 1) / kPacket * kPacket; }

struct DenseLayer {
  Index in = 0;
  Index out = 0;
  Index weight = 0;  // offsets in the flat vector
  Index bias = 0;
  bool relu = false;  // A ReLU follows this layer.
};

// The layers are those of a model that is_native().
std::vector<DenseLayer> dense_layers(std::span<const Layer> layers) {
  std::vector<DenseLayer> out;
  Index at = 0;
  for (const Layer& layer : layers) {
    if (layer.op == Op::Relu) {
      PACELINE_CHECK(!out.empty(), "a ReLU follows a dense layer");
      out.back().relu = true;
    }
    if (layer.op != Op::Dense) continue;
    const Index weights = layer.in.channels * layer.out.channels;
    out.push_back(
        {.in = layer.in.channels, .out = layer.out.channels, .weight = at, .bias = at + weights});
    at += weights + layer.out.channels;
  }
  return out;
}

template <typename T>
MatrixView<T> matrix_at(T* data, Index rows, Index columns) {
  return {data, static_cast<std::size_t>(rows), static_cast<std::size_t>(columns)};
}

// [out, in]
template <typename T>
ShardedMatrix<T> weight_of(const DenseLayer& layer, const std::vector<std::span<T>>& shards) {
  return {shards, static_cast<std::size_t>(layer.weight), static_cast<std::size_t>(layer.out),
          static_cast<std::size_t>(layer.in)};
}

// [1, out]
template <typename T>
ShardedMatrix<T> bias_of(const DenseLayer& layer, const std::vector<std::span<T>>& shards) {
  return {shards, static_cast<std::size_t>(layer.bias), 1, static_cast<std::size_t>(layer.out)};
}

// Returns the index of a row's first maximum. NaN counts as larger than any number.
Index arg_max(const View& outputs, Index row) {
  const auto less = [](float a, float b) { return a < b || (a == a && b != b); };
  const float* const begin = outputs.data() + row * outputs.cols();
  return std::max_element(begin, begin + outputs.cols(), less) - begin;
}

// A loss function compares a network's outputs [rows, width] with the targets [rows].
class Loss {
 public:
  virtual ~Loss() = default;
  // Returns the sum of the losses. It replaces the outputs by the gradient of `share` times that
  // sum.
  virtual double differentiate(View outputs, const float* targets, float share) = 0;
};

class SquaredError final : public Loss {
 public:
  double differentiate(View outputs, const float* targets, float share) override {
    double loss = 0;
    for (Index row = 0; row < outputs.rows(); ++row) {
      const float error = outputs(row, 0) - targets[row];
      loss += static_cast<double>(error) * static_cast<double>(error);
      outputs(row, 0) = 2 * error * share;
    }
    return loss;
  }
};

class CrossEntropy final : public Loss {
 public:
  // The outputs lie in an aligned and padded buffer.
  double differentiate(View outputs, const float* targets, float share) override {
    const Index rows = outputs.rows();
    const Index classes = outputs.cols();
    double loss = 0;
    for (Index row = 0; row < rows; ++row) {
      const float max = outputs(row, arg_max(outputs, row));
      for (Index i = 0; i < classes; ++i) outputs(row, i) -= max;
      loss -= static_cast<double>(outputs(row, static_cast<Index>(targets[row])));
    }
    auto all = Eigen::Map<Buffer, Eigen::AlignedMax>(outputs.data(), padded(rows * classes));
    all = all.exp();
    for (Index row = 0; row < rows; ++row) {
      float sum = 0;
      for (Index i = 0; i < classes; ++i) sum += outputs(row, i);
      sums_[row] = sum;
      const float factor = share / sum;
      for (Index i = 0; i < classes; ++i)
        outputs(row, i) = outputs(row, i) < kNegligible ? 0 : outputs(row, i) * factor;
      outputs(row, static_cast<Index>(targets[row])) -= share;
    }
    logs_ = sums_.log();
    for (Index row = 0; row < rows; ++row) loss += static_cast<double>(logs_[row]);
    return loss;
  }

 private:
  // A confident model has tiny probabilities. They would become subnormal numbers in the backward
  // pass, with which processors compute many times slower.
  static constexpr float kNegligible = 0x1p-40F;

  Buffer sums_ = Buffer::Ones(kRows);
  Buffer logs_;
};

// Holds the layers, a data set and the work buffers. Only one thread at a time may use it.
class DenseNetwork final : public core::GradientSource, public core::Evaluation {
 public:
  DenseNetwork(std::span<const Layer> layers, Examples samples, std::unique_ptr<Loss> loss,
               std::uint64_t seed)
      : layers_(dense_layers(layers)),
        tensors_(trainers::tensors(layers)),
        samples_(std::move(samples)),
        loss_(std::move(loss)),
        seed_(seed),
        size_(layers_.back().bias + layers_.back().out),
        features_(Buffer::Zero(kRows * layers_.front().in)) {
    Index widest = 0;
    for (const DenseLayer& layer : layers_) {
      outputs_.push_back(Buffer::Zero(padded(kRows * layer.out)));
      widest = std::max(widest, layer.out);
    }
    for (Buffer& delta : deltas_) delta = Buffer::Zero(kRows * widest);
  }

  std::uint64_t parameter_count() const override { return static_cast<std::uint64_t>(size_); }
  std::vector<Tensor> tensors() const override { return tensors_; }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::copy(initial_values(tensors_, seed_), parameters.begin());
  }

  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    if (task.samples.empty()) return invalid("the batch has no samples");
    parameters_ = task.parameters;
    const float loss = differentiate(task);
    if (task.is_cancelled()) return fail(Code::Cancelled, "the gradient was cancelled");
    return core::GradientResult{.loss = loss};
  }

  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    set_parameters(parameters);
    ClassScores scores(static_cast<std::size_t>(samples_.outputs));
    double loss = 0;
    for (std::uint64_t from = 0; from < samples_.size; from += kRows) {
      const auto count = static_cast<Index>(std::min<std::uint64_t>(samples_.size - from, kRows));
      for (Index row = 0; row < count; ++row) take(from + static_cast<std::uint64_t>(row), row);
      const View outputs = forward(count);
      for (Index row = 0; row < count && !samples_.is_regression(); ++row) {
        scores.add(static_cast<std::size_t>(targets_[static_cast<std::size_t>(row)]),
                   static_cast<std::size_t>(arg_max(outputs, row)));
      }
      loss += loss_->differentiate(outputs, targets_.data(), 1);
    }
    return scores.result(samples_, loss);
  }

  std::vector<float> predict(std::span<const float> inputs) {
    const Index rows = std::ssize(inputs) / layers_.front().in;
    PACELINE_CHECK(rows <= kRows && std::ssize(inputs) % layers_.front().in == 0,
                   "the inputs are those of one batch");
    std::ranges::copy(inputs, features_.data());
    const View outputs = forward(rows);
    return {outputs.data(), outputs.data() + outputs.size()};
  }

  // Keeps a copy of the parameters.
  void set_parameters(std::span<const float> parameters) {
    own_parameters_.assign(parameters.begin(), parameters.end());
    PACELINE_CHECK(std::ssize(own_parameters_) == size_, "the vector is the model's");
    parameters_ = {own_parameters_};
  }

 private:
  // Returns the mean loss over the samples and writes its gradient to the task. The gradient is
  // incomplete if the task is cancelled.
  float differentiate(const core::GradientTask& task) {
    std::span<const std::uint64_t> samples = task.samples;
    Mode mode = Mode::Assign;
    double loss = 0;
    const float share = 1.0F / static_cast<float>(samples.size());
    while (!samples.empty() && !task.is_cancelled()) {
      const auto some = samples.first(std::min<std::size_t>(samples.size(), kRows));
      samples = samples.subspan(some.size());
      for (std::size_t i = 0; i < some.size(); ++i) take(some[i], static_cast<Index>(i));
      loss += loss_->differentiate(forward(std::ssize(some)), targets_.data(), share);
      backward(task, std::ssize(some), mode);
      mode = Mode::Add;
    }
    return static_cast<float>(loss * static_cast<double>(share));
  }

  void take(std::uint64_t sample, Index row) {
    targets_[static_cast<std::size_t>(row)] =
        samples_.read(sample, features_.data() + row * layers_.front().in);
  }

  MatrixView<const float> input(std::size_t i, Index rows) const {
    const Buffer& buffer = i == 0 ? features_ : outputs_[i - 1];
    return matrix_at(buffer.data(), rows, layers_[i].in);
  }

  // Returns the outputs of the last layer.
  View forward(Index rows) {
    for (std::size_t i = 0; i < layers_.size(); ++i) {
      const DenseLayer& layer = layers_[i];
      const auto out = matrix_at(outputs_[i].data(), rows, layer.out);
      weight_of(layer, parameters_).for_each_block([&](std::size_t first, auto weight) {
        multiplier_.multiply(input(i, rows), weight.transposed(),
                             out.block(0, first, out.rows, weight.rows));
      });
      bias_of(layer, parameters_).for_each_block([&](std::size_t, auto bias) {
        for (std::size_t row = 0; row < out.rows; ++row) finish(&out.at(row, 0), bias.data, layer);
      });
    }
    return {outputs_.back().data(), rows, layers_.back().out};
  }

  static void finish(float* values, const float* bias, const DenseLayer& layer) {
    if (!layer.relu) {
      for (Index i = 0; i < layer.out; ++i) values[i] += bias[i];
      return;
    }
    for (Index i = 0; i < layer.out; ++i) {
      const float value = values[i] + bias[i];
      values[i] = value < 0 ? 0 : value;  // NaN stays NaN.
    }
  }

  // The last output holds the gradient of the loss.
  void backward(const core::GradientTask& task, Index rows, Mode mode) {
    const float* values = outputs_.back().data();
    for (std::size_t i = layers_.size(); i-- > 0 && !task.is_cancelled();) {
      const auto delta = matrix_at(values, rows, layers_[i].out);
      write_gradient(i, delta, task, mode);
      if (i > 0) pass_down(i, delta, deltas_[i % 2]);
      values = deltas_[i % 2].data();
    }
  }

  void write_gradient(std::size_t i, MatrixView<const float> delta, const core::GradientTask& task,
                      Mode mode) {
    const auto in = input(i, static_cast<Index>(delta.rows));
    weight_of(layers_[i], task.gradient).for_each_block([&](std::size_t first, auto weight) {
      const auto part = delta.block(0, first, delta.rows, weight.rows);
      multiplier_.multiply(part.transposed(), in, weight, mode);
    });
    bias_of(layers_[i], task.gradient).for_each_block([&](std::size_t, auto bias) {
      if (mode == Mode::Assign) std::fill_n(bias.data, bias.columns, 0.0F);
      for (std::size_t row = 0; row < delta.rows; ++row) {
        const float* const terms = &delta.at(row, 0);
        for (std::size_t k = 0; k < bias.columns; ++k) bias.data[k] += terms[k];
      }
    });
  }

  void pass_down(std::size_t i, MatrixView<const float> delta, Buffer& below) {
    const DenseLayer& layer = layers_[i];
    const auto rows = static_cast<Index>(delta.rows);
    weight_of(layer, parameters_).for_each_block([&](std::size_t first, auto weight) {
      multiplier_.multiply(delta.block(0, first, delta.rows, weight.rows), weight,
                           matrix_at(below.data(), rows, layer.in),
                           first == 0 ? Mode::Assign : Mode::Add);
    });
    if (!layers_[i - 1].relu) return;
    const float* out = outputs_[i - 1].data();
    float* values = below.data();
    for (Index k = 0; k < rows * layer.in; ++k) values[k] = out[k] <= 0 ? 0 : values[k];
  }

  std::vector<DenseLayer> layers_;
  std::vector<Tensor> tensors_;
  Examples samples_;
  std::unique_ptr<Loss> loss_;
  std::uint64_t seed_;
  Index size_;
  std::vector<float> own_parameters_;
  // The shards of the running task, or own_parameters_.
  std::vector<std::span<const float>> parameters_;
  Multiplier multiplier_;
  Buffer features_;               // [kRows, features]
  std::vector<Buffer> outputs_;   // per layer: [kRows, out], after its ReLU
  std::array<Buffer, 2> deltas_;  // of a layer's output and of the one below
  std::array<float, kRows> targets_{};
};

Result<std::unique_ptr<DenseNetwork>> dense_network(std::string_view model, const Examples& samples,
                                                    std::uint64_t seed) {
  const auto layers = layers_of(model, samples.shape, samples.outputs);
  if (!layers) return fail(layers.error());
  if (!is_native(*layers)) {
    return invalid(cat("the model ", model, " has layers that are not dense"),
                   "use mlp, or train with LibTorch");
  }
  std::unique_ptr<Loss> loss = std::make_unique<CrossEntropy>();
  if (samples.is_regression()) loss = std::make_unique<SquaredError>();
  return std::make_unique<DenseNetwork>(*layers, samples, std::move(loss), seed);
}

}  // namespace

Result<std::unique_ptr<core::GradientSource>> native_source(std::string_view model,
                                                            const Examples& train,
                                                            std::uint64_t seed) {
  return dense_network(model, train, seed);
}

Result<std::unique_ptr<core::Evaluation>> native_evaluation(std::string_view model,
                                                            const Examples& test) {
  return dense_network(model, test, 0);
}

Result<core::Sources> make_native(std::string_view model, std::shared_ptr<const Dataset> train,
                                  std::shared_ptr<const Dataset> test, std::uint64_t seed) {
  auto gradients = native_source(model, examples_of(std::move(train)), seed);
  if (!gradients) return fail(gradients.error());
  auto evaluation = native_evaluation(model, examples_of(std::move(test)));
  if (!evaluation) return fail(evaluation.error());
  return core::Sources{std::move(*gradients), std::move(*evaluation)};
}

Predictor make_predictor(std::span<const Layer> layers, std::span<const float> parameters) {
  const auto network = std::make_shared<DenseNetwork>(layers, Examples{}, nullptr, 0);
  network->set_parameters(parameters);
  return std::bind_front(&DenseNetwork::predict, network);
}

}  // namespace paceline::trainers
