#pragma once

#include <string>

#include "paceline/base/result.h"
#include "paceline/coding/trial.h"

namespace paceline::experiments {

inline constexpr std::uint64_t kMaxDumped = 10'000'000;  // Maximum floats in a dump.

// Writes a code's coefficients as CSV files into a new folder (docs/reference/json.md, code
// --dump), with vectors also the trial's gradients and payloads.
Status dump_code(const std::string& folder, coding::GradientCode& code, const coding::Trial& trial,
                 bool with_vectors);

}  // namespace paceline::experiments
