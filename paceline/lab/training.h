#pragma once

#include <cstdint>
#include <functional>

#include "paceline/base/result.h"
#include "paceline/cli/commands.h"
#include "paceline/lab/compare.h"
#include "paceline/store/run_spec.h"

// The commands and the Python package train in the simulator through these functions.
namespace paceline::lab {

// Computes gradients with LibTorch, for a model that has more than dense layers.
using TorchSources = std::function<Result<core::SourcesFactory>(const store::RunSpec&)>;

// Takes the model, data and budget from a configuration that was loaded from `args`.
Result<Training> training_of(const store::RunSpec& config, const cli::ConfigArgs& args,
                             const TorchSources& others);

// Returns what Python's compare() trains by default: ten blurred classes that a small network
// learns in a few hundred steps. `args` may override it.
Result<store::RunSpec> example_config(const cli::ConfigArgs& args);

// Makes a machine with `threads` threads, or with one for each processor if it is 0. If a run
// throws, all runs end and the exception is thrown again.
Machine machine_of(std::uint32_t threads);

}  // namespace paceline::lab
