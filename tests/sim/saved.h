#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "tests/sim/lockstep/setup.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// A SavedRun is a file in tests/scenarios/saved. It leaves nothing to draw, so it outlives changes
// of the drawing code. It has either `ps` or `lockstep`.
struct SavedRun {
  std::string about = {};
  std::optional<TestScenario> ps = {};
  std::optional<lockstep::Setup> lockstep = {};
};

// The text is JSON with times in nanoseconds. It omits defaults, and fields that no seed draws.
std::string to_text(const SavedRun& saved);
Result<SavedRun> parse_saved_run(std::string_view text);

SimResult run(const SavedRun& saved, const SimOptions& options = {});

}  // namespace paceline::sim
