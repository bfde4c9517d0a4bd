#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/sim/simulate.h"

namespace paceline::experiments {

// The candidate that runs the lockstep engine.
inline constexpr std::string_view kLockstep = "lockstep";

// The fields are those of lockstep::Options.
struct LockstepOptions {
  bool merges = false;
  std::optional<std::uint64_t> merge_steps = {};
  bool forces_sharing = false;
  bool takes_over = true;

  std::string spec() const;  // Without the defaults.
};

// Parses "lockstep", "lockstep,merge=true" or "lockstep:take_over=false".
Result<LockstepOptions> parse_lockstep(std::string_view text);

// Trains the scenario's model with the lockstep roles, as `paceline run` trains a script. Each
// worker has a host of its own, and the scenario's servers stay unused. With `options.source`, a
// step trains `run.batch_size` samples for each worker, as an update of BSP does. Without it, the
// workers divide one batch.
// The statistics count samples, as those of the parameter server do.
Result<sim::SimResult> run_lockstep(const sim::Scenario& scenario, const LockstepOptions& lockstep,
                                    const sim::SimOptions& options);

}  // namespace paceline::experiments
