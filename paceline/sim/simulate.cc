#include "paceline/sim/simulate.h"

#include "paceline/sim/parameter_server/cluster.h"
#include "paceline/sim/quadratic.h"

namespace paceline::sim {

SimResult simulate(Scenario scenario, const SimOptions& options) {
  Quadratic quadratic(scenario.parameter_count);
  core::GradientSource& source = options.source != nullptr ? *options.source : quadratic;
  SimResult result;
  Cluster(scenario, options, source, /*is_checked=*/false, result).run();
  return result;
}

}  // namespace paceline::sim
