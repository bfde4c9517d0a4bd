// Trains one of the catalogue's models in one thread, as `paceline train` with BSP would: each
// update is the mean of `workers` batches of a run's stream of samples. Prints a line of metrics.
//
//   train_serial MODEL [SEED [LR [MOMENTUM [SAMPLES [WORKERS [BATCH [WARMUP]]]]]]]

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <vector>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"
#include "paceline/optim/mean.h"
#include "paceline/optim/schedule.h"
#include "paceline/optim/shard_optimizer.h"
#include "paceline/os/self.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/libtorch/builtin.h"

namespace {

using namespace paceline;  // NOLINT: a small program

struct Setting {
  std::string model;
  std::uint64_t seed = 0;
  double lr = 0;
  double momentum = 0;
  std::uint64_t samples = 0;
  std::uint64_t workers = 0;
  std::uint64_t batch = 0;
  double warmup = 0;
};

// What servers and workers do, in one thread. The model's buffers lie behind what is trained.
class Trainer {
 public:
  Trainer(core::GradientSource& source, const Setting& setting)
      : source_(source), parameters_(source.parameter_count()), mean_(parameters_.size()) {
    source.initial_parameters(parameters_);
    for (const Tensor& tensor : source.tensors()) {
      if (tensor.kind == TensorKind::Trained) trained_ += tensor.size();
    }
    const OptimizerConfig config{.momentum = setting.momentum};
    optimizer_ = optim::ShardOptimizer::make({&config, 1}, trained_, {}).value();
  }

  // Returns the mean loss.
  Result<double> update(const std::vector<std::vector<std::uint64_t>>& batches, float lr) {
    std::uint64_t samples = 0;
    std::uint64_t largest = 0;
    for (const auto& batch : batches) {
      samples += batch.size();
      largest = std::max<std::uint64_t>(largest, batch.size());
    }
    double loss = 0;
    std::vector<std::vector<float>> gradients;
    std::vector<optim::Weighted> weighted;
    for (const auto& batch : batches) {
      std::vector<float>& gradient = gradients.emplace_back(parameters_.size());
      const auto result =
          source_.gradient({.samples = batch, .parameters = {parameters_}, .gradient = {gradient}});
      if (!result) return fail(result.error());
      loss += static_cast<double>(result->loss) * static_cast<double>(batch.size());
      weighted.push_back({gradient, optim::weight_of(batch.size(), largest)});
    }
    optim::mean_into(mean_, weighted, optim::weight_of(samples, largest));
    const std::span<float> all(parameters_);
    optimizer_.begin(lr, 1);
    optimizer_.move(0, all.first(trained_), optim::Mean(std::span(mean_).first(trained_)));
    for (std::size_t i = trained_; i < all.size(); ++i) all[i] -= mean_[i];
    return loss / static_cast<double>(samples);
  }

  std::span<const float> parameters() const { return parameters_; }

 private:
  core::GradientSource& source_;
  std::vector<float> parameters_;
  std::vector<float> mean_;
  std::size_t trained_ = 0;
  optim::ShardOptimizer optimizer_;
};

Status run(const Setting& setting) {
  const auto data = trainers::load_examples("fashion_mnist", "", trainers::Split::Train);
  if (!data) return fail(data.error());
  const auto test = trainers::load_examples("fashion_mnist", "", trainers::Split::Test);
  if (!test) return fail(test.error());
  const auto source = trainers::torch_source(setting.model, *data, setting.seed);
  if (!source) return fail(source.error());
  const auto evaluation = trainers::torch_evaluation(setting.model, *test);
  if (!evaluation) return fail(evaluation.error());
  Trainer trainer(**source, setting);

  const optim::Schedule schedule{.name = optim::ScheduleName::Cosine, .warmup = setting.warmup};
  const core::SampleOrder order(setting.seed, data->size);
  const auto begin = std::chrono::steady_clock::now();
  double loss = 0;
  for (std::uint64_t next = 0; next < setting.samples;) {
    const double share = static_cast<double>(next) / static_cast<double>(setting.samples);
    const auto lr = static_cast<float>(optim::lr_at(schedule, setting.lr, share));
    std::vector<std::vector<std::uint64_t>> batches;
    while (batches.size() < setting.workers && next < setting.samples) {
      auto& batch = batches.emplace_back();
      const std::uint64_t end = std::min(next + setting.batch, setting.samples);
      while (next < end) batch.push_back(order.sample_at(next++));
    }
    const auto updated = trainer.update(batches, lr);
    if (!updated) return fail(updated.error());
    loss = 0.98 * loss + 0.02 * *updated;
  }
  const std::chrono::duration<double> seconds = std::chrono::steady_clock::now() - begin;
  const auto result = (*evaluation)->evaluate(trainer.parameters());
  if (!result) return fail(result.error());
  const std::string line =
      cat(setting.model, " seed ", setting.seed, ": test accuracy ", fixed(*result->accuracy, 4),
          ", test loss ", fixed(*result->loss, 4), ", train loss ", fixed(loss, 4), ", ",
          fixed(seconds.count(), 1), " s, ",
          fixed(static_cast<double>(setting.samples) / seconds.count(), 0), " images/s, ",
          sha256_hex(std::as_bytes(trainer.parameters())).substr(0, 16));
  std::puts(line.c_str());
  return {};
}

}  // namespace

int main(int argc, char** argv) {
  os::keep_freed_memory();
  std::vector<double> numbers{1, 0.4, 0, 150000, 4, 32, 0.05};
  for (int i = 2; i < argc && i < 9; ++i) {
    numbers[static_cast<std::size_t>(i - 2)] = parse_double(argv[i]).value_or(-1);
  }
  const bool counts = std::min({numbers[3], numbers[4], numbers[5]}) >= 1;
  if (!counts || std::ranges::min(numbers) < 0 || argc < 2 || argc > 9) {
    std::fputs("usage: see the top of train_serial.cc\n", stderr);
    return 2;
  }
  const auto whole = [&](std::size_t i) { return static_cast<std::uint64_t>(numbers[i]); };
  const Setting setting{.model = argv[1],
                        .seed = whole(0),
                        .lr = numbers[1],
                        .momentum = numbers[2],
                        .samples = whole(3),
                        .workers = whole(4),
                        .batch = whole(5),
                        .warmup = numbers[6]};
  const Status status = run(setting);
  if (status) return EXIT_SUCCESS;
  std::fprintf(stderr, "%s\n", to_string(status.error()).c_str());
  return EXIT_FAILURE;
}
