#pragma once

#include <memory>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/core/checkpoint.h"
#include "paceline/store/run_spec.h"

// With model.init_from, a new run begins with the weights of another run's trained model.
namespace paceline::launch {

// Returns the folder of that run, as an absolute path. Call it before the new run becomes `latest`.
Result<std::string> find_initial_run(const store::RunSpec& config);
// Returns null if the spec names no such run.
Result<std::shared_ptr<const core::Checkpoint>> read_initial_model(const store::RunSpec& config);
// Checks that this model has the new run's tensors, if the spec names one.
Status check_initial_model(const store::RunSpec& config, std::span<const Tensor> tensors);

}  // namespace paceline::launch
