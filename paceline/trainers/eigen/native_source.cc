#include "paceline/trainers/eigen/native_source.h"

#include <algorithm>
#include <array>
#include <mutex>
#include <utility>

#include <Eigen/Core>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

// One build gives the same bits on every call, in every process and on every machine:
//   - Eigen cuts sums into blocks by cache size. We fix the sizes, so it does not ask the
//     processor.
//   - exp and log are Eigen's polynomials. The C library's versions differ between processors.
//   - Buffers are aligned, so vectorized loops always begin at the same element.
// Builds with wider vectors or fused multiply-add (-march=native, ARM) add in another order, so
// their last bits differ.
namespace paceline::train {
namespace {

using Eigen::Index;
using Matrix = Eigen::Matrix<float, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>;
using View = Eigen::Map<Matrix>;
using ConstView = Eigen::Map<const Matrix>;
using Buffer = Eigen::ArrayXf;  // aligned

// Samples computed at once. A larger batch runs in pieces and needs no extra memory.
constexpr Index kRows = 256;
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

Result<std::vector<Layer>> native_layers(std::string_view model, const Shape& image,
                                         std::int64_t classes) {
  auto layers = layers_of(model, image, classes);
  if (!layers || is_native(model, image, classes)) return layers;
  return fail(Code::InvalidArgument, cat("the model ", model, " is not of dense layers alone"),
              "take mlp, or train with LibTorch");
}

void fix_block_sizes() {
  static std::once_flag once;
  std::call_once(once, [] { Eigen::setCpuCacheSizes(32 << 10, 512 << 10, 4 << 20); });
}

// Holds the layers, a data set and the work buffers. Only one thread at a time may use it.
class DenseNetwork final : public core::GradientSource, public core::Evaluation {
 public:
  DenseNetwork(std::span<const Layer> layers, std::shared_ptr<const Dataset> data,
               std::uint64_t seed)
      : layers_(dense_layers(layers)),
        tensors_(train::tensors(layers)),
        samples_(std::move(data)),
        seed_(seed),
        size_(layers_.back().bias + layers_.back().out),
        parameters_(Buffer::Zero(size_)),
        gradient_(Buffer::Zero(size_)),
        images_(Buffer::Zero(kRows * layers_.front().in)),
        sums_(Buffer::Ones(kRows)) {
    fix_block_sizes();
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
    set_parameters(task.parameters);
    const float loss = differentiate(task);
    if (task.is_cancelled()) return fail(Code::Cancelled, "nobody wants this gradient any more");
    const float* from = gradient_.data();
    for (const auto& shard : task.gradient) {
      std::copy_n(from, shard.size(), shard.begin());
      from += shard.size();
    }
    return core::GradientResult{.loss = loss};
  }

  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    set_parameters({&parameters, 1});
    const std::uint64_t samples = samples_.data().size();
    double loss = 0;
    std::int64_t right = 0;
    for (std::uint64_t from = 0; from < samples; from += kRows) {
      const auto count = static_cast<Index>(std::min<std::uint64_t>(samples - from, kRows));
      for (Index row = 0; row < count; ++row) take(from + static_cast<std::uint64_t>(row), row);
      loss += forward(count);
      right += std::count(is_right_.begin(), is_right_.begin() + count, true);
    }
    return core::EvaluationResult{
        .accuracy = static_cast<double>(right) / static_cast<double>(samples),
        .loss = loss / static_cast<double>(samples)};
  }

 private:
  void set_parameters(std::span<const std::span<const float>> shards) {
    float* to = parameters_.data();
    for (const auto& shard : shards) to = std::ranges::copy(shard, to).out;
    PACELINE_CHECK(to == parameters_.data() + size_, "the vector is the model's");
  }

  // Returns the mean loss over the samples and leaves its gradient in gradient_. The gradient is
  // incomplete if the task is cancelled.
  float differentiate(const core::GradientTask& task) {
    std::span<const std::uint64_t> samples = task.samples;
    gradient_.setZero();
    double loss = 0;
    const float share = 1.0F / static_cast<float>(samples.size());
    while (!samples.empty() && !task.is_cancelled()) {
      const auto some = samples.first(std::min<std::size_t>(samples.size(), kRows));
      samples = samples.subspan(some.size());
      for (std::size_t i = 0; i < some.size(); ++i) take(some[i], static_cast<Index>(i));
      loss += forward(static_cast<Index>(some.size()));
      backward(task, static_cast<Index>(some.size()), share);
    }
    return static_cast<float>(loss * static_cast<double>(share));
  }

  void take(std::uint64_t sample, Index row) {
    samples_.copy(sample, images_.data() + row * layers_.front().in);
    chosen_[static_cast<std::size_t>(row)] = samples_.data().labels[sample];
  }

  ConstView weight(const DenseLayer& layer) const {
    return {parameters_.data() + layer.weight, layer.out, layer.in};
  }
  ConstView input(std::size_t i, Index rows) const {
    const Buffer& buffer = i == 0 ? images_ : outputs_[i - 1];
    return {buffer.data(), rows, layers_[i].in};
  }

  // Leaves exp(logit - largest) in the last output and its sum over each row in sums_. Returns the
  // sum of the losses.
  double forward(Index rows) {
    for (std::size_t i = 0; i < layers_.size(); ++i) {
      const DenseLayer& layer = layers_[i];
      View out(outputs_[i].data(), rows, layer.out);
      out.noalias() = input(i, rows) * weight(layer).transpose();
      const float* bias = parameters_.data() + layer.bias;
      for (Index row = 0; row < rows; ++row) finish(&out(row, 0), bias, layer);
    }
    return softmax(rows);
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

  double softmax(Index rows) {
    const Index classes = layers_.back().out;
    float* values = outputs_.back().data();
    double loss = 0;
    for (Index row = 0; row < rows; ++row) {
      const std::span<float> logits(values + row * classes, static_cast<std::size_t>(classes));
      const auto largest = static_cast<std::size_t>(arg_max(logits));
      const std::size_t label = chosen_[static_cast<std::size_t>(row)];
      is_right_[static_cast<std::size_t>(row)] = largest == label;
      const float most = logits[largest];
      for (float& logit : logits) logit -= most;
      loss -= static_cast<double>(logits[label]);
    }
    auto all = Eigen::Map<Buffer, Eigen::AlignedMax>(values, padded(rows * classes));
    all = all.exp();
    for (Index row = 0; row < rows; ++row) {
      float sum = 0;
      for (Index i = 0; i < classes; ++i) sum += values[row * classes + i];
      sums_[row] = sum;
    }
    logs_ = sums_.log();
    for (Index row = 0; row < rows; ++row) loss += static_cast<double>(logs_[row]);
    return loss;
  }

  // Returns the index of the first maximum. NaN counts as larger than any number.
  static std::ptrdiff_t arg_max(std::span<const float> values) {
    const auto less = [](float a, float b) { return a < b || (a == a && b != b); };
    return std::ranges::max_element(values, less) - values.begin();
  }

  // `share` is 1 / (samples in the whole batch).
  void backward(const core::GradientTask& task, Index rows, float share) {
    const Index classes = layers_.back().out;
    const float* exps = outputs_.back().data();
    float* delta = deltas_[0].data();
    for (Index row = 0; row < rows; ++row) {
      const float factor = share / sums_[row];
      for (Index i = 0; i < classes; ++i)
        delta[row * classes + i] = exps[row * classes + i] * factor;
      delta[row * classes + chosen_[static_cast<std::size_t>(row)]] -= share;
    }
    std::size_t at = 0;
    for (std::size_t i = layers_.size(); i-- > 0 && !task.is_cancelled(); at = 1 - at) {
      add_gradient(i, rows, deltas_[at]);
      if (i > 0) pass_down(i, rows, deltas_[at], deltas_[1 - at]);
    }
  }

  void add_gradient(std::size_t i, Index rows, const Buffer& delta) {
    const DenseLayer& layer = layers_[i];
    const ConstView out(delta.data(), rows, layer.out);
    View(gradient_.data() + layer.weight, layer.out, layer.in).noalias() +=
        out.transpose() * input(i, rows);
    float* bias = gradient_.data() + layer.bias;
    for (Index row = 0; row < rows; ++row) {
      for (Index k = 0; k < layer.out; ++k) bias[k] += delta[row * layer.out + k];
    }
  }

  void pass_down(std::size_t i, Index rows, const Buffer& delta, Buffer& below) {
    const DenseLayer& layer = layers_[i];
    View(below.data(), rows, layer.in).noalias() =
        ConstView(delta.data(), rows, layer.out) * weight(layer);
    if (!layers_[i - 1].relu) return;
    const float* out = outputs_[i - 1].data();
    float* values = below.data();
    for (Index k = 0; k < rows * layer.in; ++k) values[k] = out[k] <= 0 ? 0 : values[k];
  }

  std::vector<DenseLayer> layers_;
  std::vector<Tensor> tensors_;
  Images samples_;
  std::uint64_t seed_;
  Index size_;
  Buffer parameters_;
  Buffer gradient_;
  Buffer images_;                // [kRows, pixels]
  std::vector<Buffer> outputs_;  // per layer: [kRows, out], after its ReLU
  Buffer sums_;
  Buffer logs_;
  std::array<Buffer, 2> deltas_;              // of a layer's output and of the one below
  std::array<std::uint8_t, kRows> chosen_{};  // labels
  std::array<bool, kRows> is_right_{};        // of the predictions
};

}  // namespace

Result<core::Sources> make_native(std::string_view model, std::shared_ptr<const Dataset> train,
                                  std::shared_ptr<const Dataset> test, std::uint64_t seed) {
  const auto layers = native_layers(model, train->shape, train->classes);
  if (!layers) return fail(layers.error());
  return core::Sources{std::make_unique<DenseNetwork>(*layers, std::move(train), seed),
                       std::make_unique<DenseNetwork>(*layers, std::move(test), seed)};
}

Result<core::SourcesFactory> native_sources(std::string_view model, std::string_view data,
                                            const std::string& path) {
  const auto source = find_data(data);
  if (!source) return fail(source.error());
  const auto layers = native_layers(model, (*source)->shape, (*source)->classes);
  if (!layers) return fail(layers.error());
  auto train = load(**source, path, Split::Train);
  if (!train) return fail(train.error());
  auto test = load(**source, path, Split::Test);
  if (!test) return fail(test.error());
  return core::SourcesFactory{
      [name = std::string(model), train_data = std::make_shared<const Dataset>(std::move(*train)),
       test_data = std::make_shared<const Dataset>(std::move(*test))](std::uint64_t seed) {
        return make_native(name, train_data, test_data, seed);
      }};
}

}  // namespace paceline::train
