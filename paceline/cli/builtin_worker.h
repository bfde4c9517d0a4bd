#pragma once

#include <cstdint>
#include <memory>
#include <string_view>
#include <utility>

#include "paceline/runtime/worker_program.h"
#include "paceline/trainers/prepared/data_set.h"

namespace paceline::cli {

// The main function of both workers for the built-in models. The functions have the signatures of
// train::native_source() and native_evaluation(). A process opens only its half of the data.
template <typename MakeSource, typename MakeEvaluation>
int run_builtin_worker(int argc, char** argv, MakeSource make_source,
                       MakeEvaluation make_evaluation) {
  const auto worker = [&](const store::RunSpec& config) -> Result<runtime::WorkerParts> {
    const auto data = train::describe_data(config.data);
    if (!data) return fail(data.error());
    const auto examples = train::open_examples(config.data, train::Split::Train);
    if (!examples) return fail(examples.error());
    auto source = make_source(config.model.name, *examples, config.run.seed);
    if (!source) return fail(source.error());
    return runtime::WorkerParts{std::move(*source), examples->size, data->inputs};
  };
  const auto evaluator = [&](const store::RunSpec& config) {
    return train::open_examples(config.data, train::Split::Test)
        .and_then(
            [&](const auto& examples) { return make_evaluation(config.model.name, examples); });
  };
  return runtime::run_worker_program(argc, argv, {worker, evaluator});
}

}  // namespace paceline::cli
