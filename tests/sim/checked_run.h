#pragma once

#include "paceline/base/check.h"
#include "paceline/sim/simulate.h"
#include "tests/sim/lockstep/setup.h"

// These functions run the simulator with all its checkers.
namespace paceline::sim {

// Calls the checkers (parameter_server/checkers.h) after every event, and stops at the first broken
// invariant.
SimResult run(TestScenario scenario, const SimOptions& options = {});

// An unchecked run would ignore the fields of a TestScenario in silence.
inline SimResult simulate(const TestScenario& scenario, const SimOptions& options = {}) {
  PACELINE_CHECK(scenario.tensors.empty() && scenario.tables.empty() && !scenario.script &&
                     scenario.hosts.empty() && scenario.faults.empty() &&
                     scenario.host_faults.empty() && !scenario.bad_worker,
                 "only run() carries out this scenario");
  return simulate(Scenario(scenario), options);
}

namespace lockstep {

// The run stops at the first broken invariant. The numbers are those of ARCHITECTURE.md. In
// lockstep the invariants mean this:
//   (3) No synchronous step is lost while a healthy script has it.
//   (5) The run ends. It fails only for a cause that Invariants::excuses_failure() accepts.
//   (6) A replica has seen each position at most once, and its Position says which ones. The parts
//       cover each batch, fit the workers' capacities, and are not smaller than the script allows.
//  (10) A complete run saves every step, and a stopped run saves all that was trained. A run ends
//       well only if a script has reached its end as the main one.
//  (11) See the HostChecker.
//  (12) The run saves no corrupt weights while a healthy worker is there, and restarts a script
//       that hangs. It blames no healthy worker, not even one that stalls, and refuses no sound
//       merge.
//  (13) Replicas with the same id have the same weights, and so have all that end an epoch. All
//       workers that train or replay a step get the same reduced step flags. Without a fault, the
//       main script validates the run's replica at each sync point.
//  (14) An exact replica has the weights of the script alone. Only a merge, or a step that cannot
//       be repeated, makes a replica inexact. A run merges only on request, and then exchanges
//       no gradients.
//  (15) The run is hardly slower than its main worker alone. Only a FleetCheck tests this.
//  (16) See the RollbackChecker.
//  (18) A long run is nearly as fast as the best fixed plan. Only check_long_fleet() tests this.
//  (22) A main script skips no step. If its loop may count, it also repeats none and gets no extra
//       one. A script that starts again may begin at any step, and a successor is exempt.
Outcome run(const Setup& setup, const SimOptions& options = {});

// Trains the learner's model, and checks only the invariants about leaders.
class Learner;
Outcome run(const Setup& setup, Learner& learner, const SimOptions& options);

}  // namespace lockstep
}  // namespace paceline::sim
