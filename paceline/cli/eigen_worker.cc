// paceline-eigen-worker replaces paceline-worker where LibTorch is missing, as in the wheel. It
// trains only dense models.

#include <utility>

#include "paceline/runtime/worker_program.h"
#include "paceline/trainers/eigen/native_source.h"

namespace {

using namespace paceline;

Result<core::Sources> sources_of(const store::RunSpec& config) {
  return train::native_sources(config.model.name, config.data.name, config.data.path)
      .and_then([&](const core::SourcesFactory& make) { return make(config.run.seed); });
}

Result<runtime::WorkerParts> eigen_worker(const store::RunSpec& config) {
  auto sources = sources_of(config);
  if (!sources) return fail(sources.error());
  const train::DataSource& data = **train::find_data(config.data.name);
  return runtime::WorkerParts{std::move(sources->gradients), data.train_samples,
                              train::describe_inputs(data)};
}

Result<std::unique_ptr<core::Evaluation>> eigen_evaluation(const store::RunSpec& config) {
  return sources_of(config).map(
      [](core::Sources sources) { return std::move(sources.evaluation); });
}

}  // namespace

int main(int argc, char** argv) {
  return runtime::run_worker_program(argc, argv, {eigen_worker, eigen_evaluation});
}
