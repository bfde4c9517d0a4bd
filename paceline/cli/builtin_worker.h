#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "paceline/runtime/worker/worker_program.h"
#include "paceline/trainers/prepared/data_set.h"

namespace paceline::cli {

// A model's source that first lets the training set open the batch's partitions. A gradient counts
// only if their files have not changed meanwhile.
class SourceOnPartitions final : public core::GradientSource {
 public:
  SourceOnPartitions(std::unique_ptr<core::GradientSource> model, trainers::TrainingSet data)
      : model_(std::move(model)), data_(std::move(data)) {}

  std::uint64_t parameter_count() const override { return model_->parameter_count(); }
  std::vector<Tensor> tensors() const override { return model_->tensors(); }
  void initial_parameters(std::span<float> parameters) override {
    model_->initial_parameters(parameters);
  }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    if (auto ok = data_.open_samples(task.samples); !ok) return fail(ok.error());
    const Result<core::GradientResult> result = model_->gradient(task);
    return data_.examples.check_unchanged().and_then([&] { return result; });
  }

 private:
  std::unique_ptr<core::GradientSource> model_;
  trainers::TrainingSet data_;
};

// An evaluation that counts only if the files of the test set have not changed.
class CheckedEvaluation final : public core::Evaluation {
 public:
  CheckedEvaluation(std::unique_ptr<core::Evaluation> model, trainers::Examples data)
      : model_(std::move(model)), data_(std::move(data)) {}

  std::uint64_t parameter_count() const override { return model_->parameter_count(); }
  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    const Result<core::EvaluationResult> result = model_->evaluate(parameters);
    return data_.check_unchanged().and_then([&] { return result; });
  }

 private:
  std::unique_ptr<core::Evaluation> model_;
  trainers::Examples data_;
};

// The main function of both workers for the built-in models. The functions have the signatures of
// trainers::native_source() and native_evaluation(). A process opens only its half of the data.
template <typename MakeSource, typename MakeEvaluation>
int run_builtin_worker(int argc, char** argv, MakeSource make_source,
                       MakeEvaluation make_evaluation) {
  const auto worker = [&](const store::RunSpec& config) -> Result<runtime::WorkerParts> {
    const auto data = trainers::describe_data(config.data);
    if (!data) return fail(data.error());
    const auto set = trainers::open_training_set(config);
    if (!set) return fail(set.error());
    auto model = make_source(config.model.name, set->examples, config.run.seed);
    if (!model) return fail(model.error());
    return runtime::WorkerParts{
        .source = std::make_shared<SourceOnPartitions>(std::move(*model), *set),
        .dataset_size = set->examples.size,
        .inputs = data->inputs,
        .partitions = set->partitions};
  };
  const auto evaluator =
      [&](const store::RunSpec& config) -> Result<std::unique_ptr<core::Evaluation>> {
    const auto examples = trainers::open_test_set(config.data);
    if (!examples) return fail(examples.error());
    auto model = make_evaluation(config.model.name, *examples);
    if (!model) return fail(model.error());
    return std::make_unique<CheckedEvaluation>(std::move(*model), *examples);
  };
  return runtime::run_worker_program(argc, argv, {worker, evaluator});
}

}  // namespace paceline::cli
