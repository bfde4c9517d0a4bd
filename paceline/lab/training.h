#pragma once

#include <cstdint>
#include <functional>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"
#include "paceline/cli/commands.h"
#include "paceline/lab/compare.h"
#include "paceline/store/run_spec.h"

// What is trained in the simulator, for the commands and for Python.
namespace paceline::lab {

// Gradients of a model that is not of dense layers alone, by LibTorch.
using TorchSources = std::function<Result<core::SourcesFactory>(const store::RunSpec&)>;

// The model, data and budget of a configuration. args: what it was loaded from.
Result<Training> training_of(const store::RunSpec& config, const cli::ConfigArgs& args,
                             const TorchSources& others);

// Ten blurred classes that a small network learns in a few hundred steps: what advise() trains if
// nobody names a configuration. args: its overrides.
Result<store::RunSpec> example_config(const cli::ConfigArgs& args);

// If the example is trained, its budget grows with the workers. A budget that args set stays.
void grow_budget(Experiment& experiment, const cli::ConfigArgs& args);
// Makes an experiment one for advise(): the usual candidates if it has none, and such a budget.
void complete_for_advice(Experiment& experiment, const cli::ConfigArgs& args);

// Runs on so many threads; 0: one for each processor. What a run throws ends all, and is thrown
// again when the threads are done.
Machine machine_of(std::uint32_t threads);

// Of each policy that failed: which, and its error as every command has it.
nlohmann::ordered_json failed_json(const std::vector<FailedPolicy>& failed);

}  // namespace paceline::lab
