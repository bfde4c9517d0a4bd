#include "paceline/trainers/custom/custom_model.h"

#include <algorithm>
#include <deque>
#include <iostream>
#include <set>
#include <stdexcept>
#include <utility>

#include "paceline/base/copy.h"
#include "paceline/base/text.h"
#include "paceline/runtime/child/live_processor.h"
#include "paceline/store/checkpoint.h"

namespace paceline::worker {
namespace {

template <typename Value, typename Argument, typename Given>
Result<Value> call_user(const std::function<Value(Argument)>& function, const Given& argument) {
  try {
    return function(argument);
  } catch (const std::exception& error) {
    return invalid(cat("the program threw an exception: ", error.what()));
  } catch (...) {
    return invalid("the program threw an exception of an unknown type");
  }
}

std::vector<Tensor> tensors_of(const Model& model) {
  if (model.tensors.empty()) return {{.name = "parameters", .shape = {model.parameters.size()}}};
  std::vector<Tensor> tensors;
  for (const auto& [name, shape, is_table] : model.tensors)
    tensors.push_back({name, shape, is_table ? TensorKind::Table : TensorKind::Trained});
  return tensors;
}

Status check_model(const Model& model, const RunInfo& run) {
  if (model.parameters.empty()) return invalid("Model::parameters is empty", "give initial values");
  if (run.is_evaluator) return {};
  if (!model.gradient) return invalid("Model::gradient is empty", "give a function");
  if (model.samples == 0)
    return invalid("Model::samples is 0", "check --data, and how the program reads it");
  if (const std::uint64_t count = float_count(tensors_of(model));
      count != model.parameters.size()) {
    return invalid(cat("Model::tensors has ", count, " values, but Model::parameters has ",
                       model.parameters.size()),
                   "fix the shapes");
  }
  std::set<std::string> names;
  for (const TensorInfo& tensor : model.tensors) {
    if (!names.insert(tensor.name).second)
      return invalid(cat("two tensors are called '", tensor.name, "'"), "rename one");
    const bool has_rows = !tensor.shape.empty() && std::ranges::min(tensor.shape) > 0;
    if (tensor.is_table && !(has_rows && tensor.shape.front() <= kMaxTableRows)) {
      return invalid(cat("the table '", tensor.name, "' has no rows, or more than ", kMaxTableRows),
                     "give it the shape {rows, columns}");
    }
  }
  if (!std::ranges::is_sorted(model.tensors, {}, &TensorInfo::is_table))
    return invalid("Model::tensors has a dense tensor behind a table", "put the tables last");
  return {};
}

class TableWriter final : public TableGradient {
 public:
  TableWriter(const std::string& name, core::RowGradient& rows) : name_(name), rows_(rows) {}

  void add(std::uint64_t row, std::span<const float> values) override {
    if (const Status added = rows_.add(row, values); !added)
      throw std::invalid_argument(cat("gradient of '", name_, "': ", added.error().what));
  }

 private:
  const std::string& name_;
  core::RowGradient& rows_;
};

class CustomModel final : public core::GradientSource, public core::Evaluation {
 public:
  explicit CustomModel(Model model)
      : model_(std::move(model)), dense_count_(dense_count(tensors_of(model_))) {}

  std::uint64_t parameter_count() const override { return model_.parameters.size(); }
  std::vector<Tensor> tensors() const override { return tensors_of(model_); }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::copy(model_.parameters, parameters.begin());
  }

  void update_tables(std::span<const core::Table> tables) override {
    std::span<float> rest = std::span(model_.parameters).subspan(dense_count_);
    for (const core::Table& table : tables) {
      if (table.changed) {
        for (const std::uint32_t row : *table.changed)
          copy_to(table.row(row), rest.subspan(row * table.columns).begin());
      } else {
        auto next = rest.begin();
        for (const Payload& piece : table.pieces) next = copy_to(floats(piece), next);
      }
      rest = rest.subspan(table.rows * table.columns);
    }
  }

  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    // With one server and no tables, the model computes on the payloads themselves.
    const bool is_direct = task.parameters.size() == 1 && task.tables.empty();
    const std::span<const float> parameters = is_direct ? task.parameters[0] : joined(task);
    gradient_.resize(is_direct ? 0 : dense_count_);
    const std::span<float> gradient = is_direct ? task.gradient[0] : gradient_;
    processing::fill(runtime::live_processor(), gradient, 0);
    const auto infos = std::span(model_.tensors).last(task.tables.size());
    std::deque<TableWriter> writers;
    std::vector<TableGradient*> tables;
    for (std::size_t t = 0; t < infos.size(); ++t)
      tables.push_back(&writers.emplace_back(infos[t].name, task.table_gradients[t]));
    const auto loss =
        call_user(model_.gradient, Batch{parameters, task.samples, gradient, task.seed, tables});
    if (!loss) return fail(loss.error());
    if (!is_direct) task.write_gradient(gradient_);
    return core::GradientResult{.loss = static_cast<float>(*loss)};
  }

  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    if (!model_.evaluate) return core::EvaluationResult{};
    return call_user(model_.evaluate, parameters).map([](const Metrics& metrics) {
      return core::EvaluationResult{.accuracy = metrics.accuracy, .loss = metrics.loss};
    });
  }

 private:
  std::span<const float> joined(const core::GradientTask& task) {
    auto next = model_.parameters.begin();
    for (const auto shard : task.parameters) next = copy_to(shard, next);
    return model_.parameters;
  }

  Model model_;  // Its parameters hold the tables, and the result of joined().
  std::size_t dense_count_;
  std::vector<float> gradient_;
};

}  // namespace

runtime::WorkerProgram program_of(const std::function<Model(const RunInfo&)>& make) {
  const auto checked_model = [make](const RunInfo& run) -> Result<Model> {
    auto model = call_user(make, run);
    if (auto ok = model ? check_model(*model, run) : Status{}; !ok) return fail(ok.error());
    return model;
  };
  const auto make_worker = [=](const store::RunSpec& config) {
    return checked_model(run_info(config, false)).map([](Model model) {
      runtime::WorkerParts parts{.dataset_size = model.samples,
                                 .inputs = model.inputs,
                                 .partitions = {model.partitions.sizes, model.partitions.held}};
      parts.source = std::make_shared<CustomModel>(std::move(model));
      return runtime::with_sizes_in_inputs(std::move(parts));
    });
  };
  const auto make_evaluation = [=](const store::RunSpec& config) {
    return checked_model(run_info(config, true))
        .map([](Model model) -> std::unique_ptr<core::Evaluation> {
          return std::make_unique<CustomModel>(std::move(model));
        });
  };
  return {make_worker, make_evaluation};
}

int run(int argc, char** argv, const std::function<Model(const RunInfo&)>& make) {
  return runtime::run_worker_program(argc, argv, program_of(make));
}

std::vector<float> load_parameters(const std::string& run_folder) {
  const auto checkpoint = store::read_newest_checkpoint(
      store::RunFolder{run_folder}.checkpoints(),
      [](const Error& damage) { std::cerr << "paceline: " << to_string(damage) << '\n'; });
  if (!checkpoint) throw std::runtime_error(to_string(checkpoint.error()));
  return core::parameters_of(**checkpoint);
}

}  // namespace paceline::worker
