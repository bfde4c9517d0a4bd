#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "paceline/sim/hosts.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// This checks invariant 16, in runs whose hosts reboot:
//   (1) a run that goes back by more than a step warns, and counts all the steps that it drops;
//   (2) it never goes back behind a checkpoint on a disk. The exception is a machine that stays
//       away for longer than the run waits.
// The other hosts learn of a step or a checkpoint a little later. So if the leader's host goes off,
// those of its last moments do not count. A method that returns text returns the broken invariant.
class RollbackChecker {
 public:
  // All arguments outlive the checker.
  RollbackChecker(const World& world, const TestScenario& scenario, Hosts& hosts);

  void see_reboot(Site site, Duration length);
  void see_warning(const std::string& text);  // of a coordinator
  // Call it after each step of the newest coordinator, and its outputs.
  std::string see(Site site, const core::RunStats& stats);

 private:
  using History = std::map<Time, std::uint64_t>;  // The values, by the time of their change.
  void note(History& history, std::uint64_t value) const;
  void forget_last_moments(History& history) const;
  std::string check(std::uint64_t reached, const core::RunStats& stats) const;

  const World& world_;
  const TestScenario& scenario_;
  Hosts& hosts_;
  bool is_on_;
  History applied_;                      // SampleCounts::applied
  std::map<Site, History> checkpoints_;  // In the same unit, for each machine's first site.
  Site leader_ = 0;
  std::uint64_t again_ = 0;  // TrainedAgain::all() at the last step.
  bool has_warned_ = false;  // since the last step of a coordinator that trains
};

}  // namespace paceline::sim
