#pragma once

#include <optional>
#include <string>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"

// A C++ model can diverge while all its values stay finite. These functions judge its losses at the
// end of a complete training.
namespace paceline::runtime {

// Returns the run's failure if the training has diverged.
std::optional<core::Stop> divergence_failure(const core::RunStats& stats);

// A smaller rise of the loss only gets a warning, because an outlier in the data can cause it too.
std::optional<std::string> divergence_warning(const core::RunStats& stats);

}  // namespace paceline::runtime
