#include "paceline/lockstep/coordinator/fallbacks.h"

namespace paceline::lockstep {

std::vector<Fallback> fallbacks_for(StartStage start, WorkStage work) {
  std::vector<Fallback> fallbacks;
  // A machine that reboots cannot join a run that ends, or reach a later training of the script.
  if (work == WorkStage::FirstTraining) fallbacks.push_back(Fallback::AwaitReboot);

  // The agent of a machine that is back may report its script's end before the worker has a link.
  // So a run that needs only the result waits too.
  const bool needs_a_worker = work != WorkStage::Stopping && work != WorkStage::Complete;
  if (needs_a_worker && start != StartStage::AwaitsMachine)
    fallbacks.push_back(Fallback::AwaitLostMachine);

  const Fallback end = work == WorkStage::Complete ? Fallback::Succeed : Fallback::Fail;
  fallbacks.push_back(start == StartStage::AwaitsNobody ? end : Fallback::AwaitStartup);
  return fallbacks;
}

}  // namespace paceline::lockstep
