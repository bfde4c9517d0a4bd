#pragma once

#include <cstdint>

#include "paceline/base/result.h"
#include "paceline/sim/simulate.h"

namespace paceline::lab {

// Trains the scenario's model with the lockstep roles, as `paceline run` trains a script. Each
// worker has a host of its own, and the scenario's servers stay unused. `run.batch_size` is the
// batch of all workers together. With 0 `local_steps` the run chooses.
// The statistics count samples, as those of the parameter server do.
Result<sim::SimResult> run_split(const sim::Scenario& scenario, std::uint64_t local_steps,
                                 const sim::SimOptions& options);

}  // namespace paceline::lab
