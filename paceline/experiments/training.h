#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/experiments/compare.h"
#include "paceline/launch/arguments.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/catalog/data.h"

// The commands and the Python package train in the simulator through these functions.
namespace paceline::experiments {

using SharedData = std::shared_ptr<const trainers::Dataset>;
// The signature of trainers::make_native() and trainers::make_torch().
using MakeSources = std::function<Result<Sources>(std::string_view model, SharedData train,
                                                  SharedData test, std::uint64_t seed)>;
// Finds LibTorch, for a model that has more than dense layers.
using FindTorch = std::function<Result<MakeSources>(const store::RunSpec&)>;

// Takes the model, data and budget from a configuration that was loaded from `args`. With
// `validates`, every second test sample becomes a validation sample.
Result<Training> training_of(const store::RunSpec& config, const launch::ConfigArgs& args,
                             const FindTorch& find_torch, bool validates = false);

// Loads the configuration file that `args` names, or the built-in task "fashion_mnist".
Result<store::RunSpec> load_task(const launch::ConfigArgs& args);

// Returns what Python's compare() trains by default: ten blurred classes that a small network
// learns in a few hundred steps. `args` may override it.
Result<store::RunSpec> example_config(const launch::ConfigArgs& args);

// Makes a machine with `threads` threads, or with one for each processor if it is 0. If a run
// throws, all runs end and the exception is thrown again.
Machine machine_of(std::uint32_t threads);

}  // namespace paceline::experiments
