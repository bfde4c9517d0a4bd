#pragma once

#include <functional>

#include "paceline/runtime/worker/worker_program.h"
#include "paceline/worker.h"

namespace paceline::worker {

inline RunInfo run_info(const store::RunSpec& config, bool is_evaluator) {
  return {config.run.seed, config.data.path, config.model.arguments, is_evaluator};
}

// Adapts a user's model to the roles. It hides the shards, and turns exceptions into errors.
runtime::WorkerProgram program_of(const std::function<Model(const RunInfo&)>& make);

}  // namespace paceline::worker
