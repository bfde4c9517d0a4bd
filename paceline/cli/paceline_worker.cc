// paceline-worker is a run's worker or evaluator, with LibTorch. `paceline train` starts it.

#include <utility>

#include "paceline/runtime/worker_program.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/libtorch/builtin.h"

namespace {

using namespace paceline;

train::Builtin builtin_of(const store::RunSpec& config) {
  return {.model = config.model.name,
          .data = config.data.name,
          .path = config.data.path,
          .seed = config.run.seed};
}

Result<runtime::WorkerParts> make_worker(const store::RunSpec& config) {
  const auto data = train::find_data(config.data.name);
  if (!data) return fail(data.error());
  auto source = train::make_source(builtin_of(config));
  if (!source) return fail(source.error());
  return runtime::WorkerParts{std::move(*source), (*data)->train_samples,
                              train::describe_inputs(**data)};
}

Result<std::unique_ptr<core::Evaluation>> make_evaluation(const store::RunSpec& config) {
  return train::make_evaluation(builtin_of(config));
}

}  // namespace

int main(int argc, char** argv) {
  return runtime::run_worker_program(argc, argv, {make_worker, make_evaluation});
}
