// paceline-eigen-worker trains dense models without LibTorch. It serves all tables, and replaces
// paceline-worker where LibTorch is missing, as in the wheel.

#include <utility>

#include "paceline/runtime/worker_program.h"
#include "paceline/trainers/eigen/native_source.h"

namespace {

using namespace paceline;

struct Loaded {
  runtime::WorkerParts worker;
  std::unique_ptr<core::Evaluation> evaluation;
};

Result<Loaded> load_images(const store::RunSpec& config) {
  auto sources =
      train::native_sources(config.model.name, config.data.name, config.data.path)
          .and_then([&](const core::SourcesFactory& make) { return make(config.run.seed); });
  if (!sources) return fail(sources.error());
  const train::DataSource& data = **train::find_data(config.data.name);
  return Loaded{{std::move(sources->gradients), data.train_samples, train::describe_inputs(data)},
                std::move(sources->evaluation)};
}

Result<Loaded> load_table(const store::RunSpec& config) {
  auto loaded = train::Table::load(config);
  if (!loaded) return fail(loaded.error());
  const auto table = std::make_shared<const train::Table>(std::move(*loaded));
  auto sources = train::table_sources(config.model.name, table, config.run.seed);
  if (!sources) return fail(sources.error());
  return Loaded{{std::move(sources->gradients), table->size(train::Split::Train),
                 train::to_json_text(table->schema()), table->description()},
                std::move(sources->evaluation)};
}

Result<Loaded> load_data(const store::RunSpec& config) {
  return config.data.is_table() ? load_table(config) : load_images(config);
}

Result<runtime::WorkerParts> eigen_worker(const store::RunSpec& config) {
  return load_data(config).map([](Loaded loaded) { return std::move(loaded.worker); });
}

Result<std::unique_ptr<core::Evaluation>> eigen_evaluation(const store::RunSpec& config) {
  return load_data(config).map([](Loaded loaded) { return std::move(loaded.evaluation); });
}

}  // namespace

int main(int argc, char** argv) {
  return runtime::run_worker_program(argc, argv, {eigen_worker, eigen_evaluation});
}
