#include "paceline/runtime/child/kernel_check.h"

#include <array>
#include <cstdlib>
#include <span>
#include <utility>

#include "paceline/optim/prediction.h"
#include "paceline/parameter_server/quantization/pull_codec.h"
#include "paceline/parameter_server/quantization/push_codec.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/processing/tensor_list.h"

namespace paceline::runtime {
namespace {

// Each method exercises some kernels, and keeps their results.
class KernelSample {
 public:
  KernelSample(processing::Processor& processor, const std::vector<Tensor>& tensors)
      : processor_(processor),
        size_(float_count(tensors)),
        parts_(parameter_server::parts_in(tensors, 0, size_)) {}

  std::vector<std::byte> take_results() { return std::move(results_); }

  void move_tensors(kernels::Element element) {
    std::vector<float> flat = weights_;
    std::vector<double> stored(size_);  // It has room for each type.
    const std::array tensor{processing::TensorView{stored.data(), element, 0, size_}};
    const std::array shards{std::span(flat).first(size_ / 7), std::span(flat).subspan(size_ / 7)};
    keep(processing::scatter(processor_, tensor, shards, 3).front());
    keep(processing::checksums(processor_, tensor).front());
    keep(processing::gather(processor_, tensor, shards, 0.3F, 0.25F).front());
    keep(flat);
  }

  void exchange_in_bfloat16() {
    using enum kernels::Element;
    std::vector<float> values = gradient_;
    std::vector<kernels::Half> sent(size_);
    std::vector<kernels::Half> mean(size_);
    const std::array tensor{processing::TensorView{values.data(), Float32, 0, size_}};
    std::array part{processing::TensorView{sent.data(), BFloat16, 0, size_}};
    keep(processing::gather(processor_, tensor, part, 0.3F).front());
    const std::array terms{kernels::Term{sent.data(), 0.3F}, kernels::Term{sent.data(), 0.6F}};
    optim::mean_into(mean, terms, processor_);
    part.front().values = mean.data();
    keep(processing::scatter(processor_, tensor, part, 3).front());
    keep(values);
  }

  void push_and_pull(Compression type) {
    using parameter_server::ShardLayout;
    const ShardLayout layout({type, 3}, parts_, ShardLayout::Direction::Push);
    std::vector<std::byte> push(layout.size);
    std::vector<float> values(size_);
    parameter_server::encode_push(processor_, layout.pieces, 7, gradient_, push,
                                  {weights_, values});
    keep(push);
    keep(values);

    optim::Mean mean(size_, 1.5F);
    mean.add(push, layout.pieces, 0.5F);
    mean.add(gradient_, 1);
    keep(std::vector{optim::measure(processor_, mean, parts_).trained});
    optim::store(processor_, mean, values);
    keep(values);
    keep(updated({.name = "adamw", .weight_decay = 0.1}, mean));

    const parameter_server::PullCodec codec({type, 3}, parts_, processor_);
    std::vector<std::byte> pull(codec.size());
    codec.encode_difference(7, weights_, values, pull);
    keep(values);
    codec.decode(pull, gradient_, values);
    keep(values);
  }

  void update(const optim::OptimizerConfig& config) {
    keep(updated(config, optim::Mean(gradient_)));
  }

  void predict() {
    const std::array configs{optim::OptimizerConfig{}};
    auto prediction = optim::Prediction::make(configs, size_, parts_, processor_).value();
    std::vector<float> values(size_);
    prediction.reset(values, weights_);
    processing::fill(processor_, std::span(values).first(size_ / 2), 0.5F);
    prediction.rebase(values, gradient_);
    keep(values);
  }

 private:
  std::vector<float> noise(kernels::Word seed) const {
    std::vector<float> values(size_);
    for (std::size_t i = 0; i < size_; ++i)
      values[i] = static_cast<float>(kernels::random_word(seed, i)) * 0x1p-31F - 1;
    return values;
  }

  // Returns the snapshot of the second update, which reads the state of the first.
  std::vector<float> updated(const optim::OptimizerConfig& config, const optim::Mean& mean) const {
    auto optimizer = optim::ShardOptimizer::make({&config, 1}, size_, parts_, processor_).value();
    std::vector<float> weights = weights_;
    std::vector<float> snapshot(size_);
    for (const float scale : {1.0F, 0.7F}) {
      optimizer.begin(0.01F, 1, {}, {}, {.gradient_scale = scale});
      optimizer.move(0, weights, mean, snapshot);
    }
    return snapshot;
  }

  template <typename Value>
  void keep(const std::vector<Value>& values) {
    const auto bytes = std::as_bytes(std::span(values));
    results_.insert(results_.end(), bytes.begin(), bytes.end());
  }
  void keep(const kernels::Digest& digest) {
    keep(std::vector{digest.squares, static_cast<double>(digest.checksum)});
  }

  processing::Processor& processor_;
  std::size_t size_;
  std::vector<ShardPart> parts_;
  std::vector<float> weights_ = noise(1);
  std::vector<float> gradient_ = noise(2);
  std::vector<std::byte> results_;
};

// Keeps its vectors on the host, and still runs each kernel on the GPU, until the first error.
class StagingProcessor final : public processing::SerialProcessor {
 public:
  explicit StagingProcessor(cuda::Gpu& gpu) : gpu_(gpu) {}

  const Status& status() const { return status_; }
  void run_any(processing::AnyKernel kernel, const processing::Launch& launch) override {
    if (status_) status_ = gpu_.run(kernel, launch);
  }

 private:
  cuda::Gpu& gpu_;
  Status status_;
};

std::filesystem::path kernel_cache() {
  for (const auto& [variable, below] : {std::pair{"XDG_CACHE_HOME", ""}, {"HOME", ".cache"}}) {
    const char* const folder = std::getenv(variable);
    if (folder != nullptr && *folder == '/')
      return std::filesystem::path(folder) / below / "paceline" / "kernels";
  }
  return {};
}

}  // namespace

std::vector<std::byte> run_all_kernels(processing::Processor& processor, std::uint64_t rows,
                                       std::uint64_t columns) {
  using enum kernels::Element;
  KernelSample sample(processor, {{"variance", {37}, TensorKind::Buffer},
                                  {"weight", {rows, columns}},
                                  {"bias", {rows}},
                                  {"frozen", {19, 5}, TensorKind::Frozen}});
  for (const kernels::Element element : {Float32, Float64, BFloat16, Float16})
    sample.move_tensors(element);
  sample.exchange_in_bfloat16();
  for (const Compression type : {Compression::Int8, Compression::Int4, Compression::LowRank})
    sample.push_and_pull(type);
  sample.update({.weight_decay = 0.1});
  sample.update({.momentum = 0.9});
  sample.update({.momentum = 0.9, .nesterov = true});
  sample.update({.name = "adagrad"});
  sample.update({.name = "sparse_adam"});
  sample.update({.name = "adam", .beta2 = 0.25, .amsgrad = true});
  sample.update({.name = "rmsprop"});
  sample.update({.name = "rmsprop", .momentum = 0.9, .centered = true});
  sample.update({.name = "adadelta"});
  sample.predict();
  return sample.take_results();
}

Result<std::unique_ptr<cuda::Gpu>> open_checked_gpu(const cuda::GpuChoice& choice,
                                                    const std::string& torch_folder) {
  // The matrix is large enough for the low-rank codec, and no size is a multiple of a team.
  constexpr std::uint64_t kRows = 43;
  constexpr std::uint64_t kColumns = 283;
  auto gpu = cuda::Gpu::open(choice, {torch_folder, kernel_cache()});
  if (!gpu) return gpu;
  StagingProcessor staging(**gpu);
  const std::vector<std::byte> results = run_all_kernels(staging, kRows, kColumns);
  if (!staging.status()) return fail(staging.status().error());
  if (results == run_all_kernels(processing::serial_processor(), kRows, kColumns)) return gpu;
  return fail(Code::Corruption, "the GPU's kernels give other bits than the CPU's");
}

}  // namespace paceline::runtime
