#include "paceline/lockstep/coordinator/desertion.h"

namespace paceline::lockstep {

std::vector<Remedy> remedies_for(StartStage start, WorkStage work) {
  std::vector<Remedy> remedies;
  // A machine that reboots cannot join a run that ends, or reach a later training of the script.
  if (work == WorkStage::FirstTraining) remedies.push_back(Remedy::AwaitReboot);

  // The agent of a machine that is back may report its script's end before the worker has a link.
  // So a run that needs only the result waits too.
  const bool needs_a_worker = work != WorkStage::Stopping && work != WorkStage::Complete;
  if (needs_a_worker && start != StartStage::AwaitsMachine)
    remedies.push_back(Remedy::AwaitLostMachine);

  const Remedy end = work == WorkStage::Complete ? Remedy::Succeed : Remedy::Fail;
  remedies.push_back(start == StartStage::AwaitsNobody ? end : Remedy::AwaitStartup);
  return remedies;
}

}  // namespace paceline::lockstep
