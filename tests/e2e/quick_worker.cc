// A worker for tests of `paceline train`. It starts quickly, because it computes without LibTorch.
// The test controls it through two files beside the folder `runs`.
//
// `hold` has a number. A worker that has computed this number of gradients waits until the test
// raises the number or deletes the file. So the run cannot end before the test has acted.
//
// If `record` exists, the worker keeps what it computes. test_codes.py compares the sum of the
// partitions' gradients with each update. Such a run trains the distance from the model's initial
// parameters. So it begins at zeros, and the rounding of the parameters hides nothing.
//
// In RUN_FOLDER/gradients, once for all workers, little-endian:
//   P.parameters   int64 time of the first look (ns), float32 [parameters]
//   P-S.gradient   int64 samples, float32 [parameters]: of their mean loss at P
// P and S being hashes of the parameters and of the samples.

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <functional>
#include <iterator>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/runtime/child/role_process.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/eigen/native_source.h"

namespace {

using namespace paceline;  // NOLINT: a small program

std::string hash(std::span<const std::byte> bytes) {
  const std::string_view text(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  return std::to_string(std::hash<std::string_view>{}(text));
}

std::vector<float> sum(std::span<const float> a, std::span<const float> b) {
  std::vector<float> sums(a.size());
  std::ranges::transform(a, b, sums.begin(), std::plus<>());
  return sums;
}

std::vector<float> start_of(core::GradientSource& source) {
  std::vector<float> start(source.parameter_count());
  source.initial_parameters(start);
  return start;
}

// Whoever comes first; the others would write the same. Never half of it, though the process is
// stopped or killed in the midst.
void write_once(const std::filesystem::path& path, std::int64_t head,
                std::span<const float> values) {
  if (exists(path)) return;
  const std::filesystem::path mine = cat(path.string(), ".", getpid());
  std::ofstream(mine, std::ios::binary)
      .write(reinterpret_cast<const char*>(&head), sizeof head)
      .write(reinterpret_cast<const char*>(values.data()), std::ssize(std::as_bytes(values)));
  std::error_code taken;
  std::filesystem::create_hard_link(mine, path, taken);
  std::filesystem::remove(mine);
}

class Recorder final : public core::GradientSource {
 public:
  Recorder(std::unique_ptr<core::GradientSource> source, std::filesystem::path folder)
      : source_(std::move(source)), folder_(std::move(folder)), start_(start_of(*source_)) {
    std::filesystem::create_directories(folder_);
  }

  std::uint64_t parameter_count() const override { return source_->parameter_count(); }
  std::vector<Tensor> tensors() const override { return source_->tensors(); }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::fill(parameters, 0.0F);
  }

  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    const std::chrono::nanoseconds now = std::chrono::steady_clock::now().time_since_epoch();
    std::vector<float> parameters;
    for (const auto& shard : task.parameters)
      parameters.insert(parameters.end(), shard.begin(), shard.end());
    const std::string at = hash(std::as_bytes(std::span(parameters)));
    write_once(folder_ / cat(at, ".parameters"), now.count(), parameters);

    std::vector<float> gradient(parameters.size());
    auto result = source_->gradient({task.samples, {sum(parameters, start_)}, {gradient}});
    const std::string of = hash(std::as_bytes(std::span(task.samples)));
    write_once(folder_ / cat(at, "-", of, ".gradient"), std::ssize(task.samples), gradient);
    auto from = gradient.begin();
    for (const auto& shard : task.gradient) {
      std::copy_n(from, shard.size(), shard.begin());
      from += std::ssize(shard);
    }
    return result;
  }

 private:
  std::unique_ptr<core::GradientSource> source_;
  std::filesystem::path folder_;
  std::vector<float> start_;
};

class Held final : public core::GradientSource {
 public:
  Held(std::unique_ptr<core::GradientSource> source, std::filesystem::path hold)
      : source_(std::move(source)), hold_(std::move(hold)) {}

  std::uint64_t parameter_count() const override { return source_->parameter_count(); }
  std::vector<Tensor> tensors() const override { return source_->tensors(); }
  void initial_parameters(std::span<float> parameters) override {
    source_->initial_parameters(parameters);
  }

  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    while (is_held()) usleep(10'000);
    ++gradients_;
    return source_->gradient(task);
  }

 private:
  bool is_held() const {
    std::ifstream file(hold_);
    std::uint64_t limit = 0;  // The file is empty while the test writes it.
    file >> limit;
    return file.is_open() && gradients_ >= limit;
  }

  std::unique_ptr<core::GradientSource> source_;
  std::filesystem::path hold_;
  std::uint64_t gradients_ = 0;
};

Result<std::unique_ptr<core::GradientSource>> make_source(const store::RunSpec& config) {
  const auto train =
      trainers::load_examples(config.data.name, config.data.path, trainers::Split::Train);
  if (!train) return fail(train.error());
  return trainers::native_source(config.model.name, *train, config.run.seed);
}

Result<std::unique_ptr<core::Evaluation>> make_evaluation(const store::RunSpec& config) {
  const auto test =
      trainers::load_examples(config.data.name, config.data.path, trainers::Split::Test);
  if (!test) return fail(test.error());
  return trainers::native_evaluation(config.model.name, *test);
}

}  // namespace

// The arguments are RUN_FOLDER, and then `--evaluate` or `--index N`.
int main(int argc, char** argv) {
  if (argc < 3) return 2;
  const std::filesystem::path folder = argv[1];
  if (argc == 3) return runtime::run_evaluator(folder, make_evaluation);
  const auto make_worker = [&](const store::RunSpec& config) -> Result<runtime::WorkerParts> {
    auto made = make_source(config);
    if (!made) return fail(made.error());
    auto source = std::move(*made);
    if (exists(folder / "../../record"))
      source = std::make_unique<Recorder>(std::move(source), folder / "gradients");
    const trainers::DataSource& data = *trainers::find_data(config.data.name).value();
    return runtime::WorkerParts{std::make_unique<Held>(std::move(source), folder / "../../hold"),
                                data.train_samples, trainers::describe_inputs(data)};
  };
  return runtime::run_worker(folder, static_cast<std::uint32_t>(std::stoul(argv[3])), make_worker);
}
