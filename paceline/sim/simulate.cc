#include "paceline/sim/simulate.h"

#include "paceline/sim/ps/cluster.h"
#include "paceline/sim/quadratic.h"

namespace paceline::sim {

SimResult simulate(const Scenario& scenario, const SimOptions& options,
                   const MakeChecker& make_checker) {
  Quadratic quadratic(scenario.parameter_count);
  LayeredQuadratic layered(scenario.tensors);
  core::GradientSource& builtin =
      scenario.tensors.empty() ? static_cast<core::GradientSource&>(quadratic) : layered;
  SimResult result;
  core::GradientSource& source = options.source != nullptr ? *options.source : builtin;
  Cluster(scenario, options, source, make_checker, result).run();
  return result;
}

}  // namespace paceline::sim
