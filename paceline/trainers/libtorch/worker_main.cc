#include <utility>

#include "paceline/trainers/custom/custom_model.h"
#include "paceline/trainers/libtorch/task.h"

namespace paceline::trainers {

int worker_main(int argc, char** argv, const std::function<Task(const RunInfo&)>& make) {
  const auto make_worker = [&make](const store::RunSpec& config) -> Result<runtime::WorkerParts> {
    auto task = try_make([&] { return make(worker::run_info(config, false)); });
    if (!task) return fail(task.error());
    runtime::WorkerParts parts{.dataset_size = task->samples,
                               .inputs = task->inputs,
                               .partitions = {task->partitions.sizes, task->partitions.held}};
    auto source = make_source(std::move(*task));
    if (!source) return fail(source.error());
    parts.source = std::move(*source);
    return runtime::with_sizes_in_inputs(std::move(parts));
  };
  const auto make_evaluator = [&make](const store::RunSpec& config) {
    return try_make([&] { return make(worker::run_info(config, true)); }).and_then(make_evaluation);
  };
  return runtime::run_worker_program(argc, argv, {make_worker, make_evaluator});
}

}  // namespace paceline::trainers
