#include "paceline/sim/simulate.h"

#include "paceline/sim/ps/cluster.h"
#include "paceline/sim/quadratic.h"

namespace paceline::sim {

SimResult run(const Scenario& scenario, const SimOptions& options) {
  Quadratic quadratic(scenario.parameter_count);
  LayeredQuadratic layered(scenario.tensors);
  core::GradientSource& builtin =
      scenario.tensors.empty() ? static_cast<core::GradientSource&>(quadratic) : layered;
  SimResult result;
  Cluster(scenario, options, options.source != nullptr ? *options.source : builtin, result).run();
  return result;
}

}  // namespace paceline::sim
