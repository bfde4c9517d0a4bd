#pragma once

#include "paceline/base/check.h"
#include "paceline/sim/simulate.h"
#include "tests/sim/lockstep/setup.h"

// These functions run the simulator with all its checkers.
namespace paceline::sim {

// Calls the checkers (ps/checkers.h) after every event, and stops at the first broken promise.
SimResult run(TestScenario scenario, const SimOptions& options = {});

// An unchecked run would ignore the fields of a TestScenario in silence.
inline SimResult simulate(const TestScenario& scenario, const SimOptions& options = {}) {
  PACELINE_CHECK(scenario.backups == 0 && scenario.tensors.empty() && !scenario.script &&
                     scenario.hosts.empty() && scenario.faults.empty() &&
                     scenario.host_faults.empty() && !scenario.bad_worker,
                 "only run() carries out this scenario");
  return simulate(Scenario(scenario), options);
}

namespace lockstep {

// The run stops at the first broken promise. These are the promises:
//   (1) a replica has seen each position once at most, and its Position says which ones;
//   (2) replicas with the same id have the same weights, and so have those that end an epoch.
//       The workers of a step, and those that replay it, get the same tallies of its votes;
//   (3) an exact replica has the weights of the script alone;
//   (4) the parts cover each batch, fit the workers' capacities, and are not below the least one;
//   (5) the run ends, and it fails only if TestScenario::may_fail, or if the last model is lost
//   with
//       all its holders when the main script has ended, or if a fault keeps the main script from
//       the second phase;
//   (6) a complete run saves every step, and a stopped one saves all that was trained;
//   (7) while a healthy worker is there, no garbage is saved, and no healthy worker is blamed;
//   (8) the run restarts a script that hangs, and suspects no other one;
//   (9) no exact step is lost while a healthy script has it;
//  (10) only a merge, or a step that cannot be repeated, makes a replica inexact;
//  (11) a worker that only stalls causes no failure and no alert;
//  (12) without a fault, the main script validates the run's replica at each sync point;
//  (13) no sound merge is refused;
//  (14) the run is hardly slower than its main worker alone. Only a FleetCheck tests this.
// The HostChecker adds the promises about leaders.
Outcome run(const Setup& setup, const SimOptions& options = {});

// Trains the learner's model, and checks only the promises about leaders.
class Learner;
Outcome run(const Setup& setup, Learner& learner, const SimOptions& options);

}  // namespace lockstep
}  // namespace paceline::sim
