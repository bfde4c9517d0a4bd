// paceline-worker, and it keeps what it computes: test_codes.py adds the partitions' gradients up
// and compares the sum with what the servers made of the payloads, update after update.
//
// A run begins at zeros here: what is trained is the distance from the model's initial parameters.
// So the parameters' own rounding is as small as the way that they went, and hides nothing.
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
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/libtorch/builtin.h"
#include "paceline/trainers/libtorch/worker_program.h"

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

class Measured final : public core::Evaluation {
 public:
  Measured(std::unique_ptr<core::Evaluation> evaluation, std::vector<float> start)
      : evaluation_(std::move(evaluation)), start_(std::move(start)) {}

  std::uint64_t parameter_count() const override { return start_.size(); }
  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    return evaluation_->evaluate(sum(parameters, start_));
  }

 private:
  std::unique_ptr<core::Evaluation> evaluation_;
  std::vector<float> start_;
};

train::Builtin builtin_of(const store::RunSpec& config) {
  return {config.model.name, config.data.name, config.data.path, config.run.seed};
}

Result<std::unique_ptr<core::Evaluation>> make_evaluation(const store::RunSpec& config) {
  auto source = train::make_source(builtin_of(config));
  if (!source) return fail(source.error());
  auto evaluation = train::make_evaluation(builtin_of(config));
  if (!evaluation) return fail(evaluation.error());
  return std::make_unique<Measured>(std::move(*evaluation), start_of(**source));
}

}  // namespace

int main(int argc, char** argv) {
  const std::filesystem::path folder = argc > 1 ? argv[1] : ".";
  const auto make_worker = [&](const store::RunSpec& config) -> Result<runtime::WorkerParts> {
    auto source = train::make_source(builtin_of(config));
    if (!source) return fail(source.error());
    return runtime::WorkerParts{
        std::make_unique<Recorder>(std::move(*source), folder / "gradients"),
        train::find_data(config.data.name).value()->train_samples};
  };
  return train::run_worker_program(argc, argv, {make_worker, make_evaluation});
}
