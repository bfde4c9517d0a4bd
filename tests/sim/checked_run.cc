#include "tests/sim/checked_run.h"

#include <memory>

#include "tests/sim/lockstep/promises.h"
#include "tests/sim/ps/audit.h"

namespace paceline::sim {

SimResult run(const Scenario& scenario, const SimOptions& options) {
  return simulate(scenario, options,
                  [](const ClusterView& cluster) { return std::make_unique<Audit>(cluster); });
}

lockstep::Outcome lockstep::run(const Setup& setup, const SimOptions& options) {
  Promises promises(setup);
  return run(setup, promises.judge(), promises, options);
}

}  // namespace paceline::sim
