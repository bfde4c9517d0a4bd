#pragma once

#include <cstdint>
#include <map>
#include <span>

#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::core::lockstep {

// Watches the stalls of a run without a code, and sets LockstepStats::advice while a gradient code
// would be clearly faster. bench/simulated/straggler_map.py tests that advice in the simulator.
class CodeAdvisor {
 public:
  CodeAdvisor(const RunState& run, const Job& job) : run_(run), job_(job) {}

  // Call it after each exact step, with the positions that each worker has computed in it.
  void observe(std::span<const Candidate> workers, const std::map<WorkerId, std::uint64_t>& parts,
               double exchange_seconds);

 private:
  struct Record {
    Candidate worker;
    Lateness before;  // Its totals before the first observed step.
    double positions = 0;
    double work = 0;     // Seconds of its steps without their stalls.
    double stalls = 0;   // Stalls that the run has waited out. WorkerStats::late has the others.
    double stalled = 0;  // Seconds of these stalls.
  };

  void advise();
  double coded_seconds(std::span<const Record> records) const;

  const RunState& run_;
  const Job& job_;
  std::map<WorkerId, Record> records_;
  std::uint64_t steps_ = 0;
  double compute_ = 0;   // Seconds of the last worker, summed over the steps.
  double exchange_ = 0;  // Seconds of the exchanges.
  bool has_logged_ = false;
};

}  // namespace paceline::core::lockstep
