#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <string>

#include "paceline/base/text.h"
#include "paceline/parameter_server/coordinator/lookahead_choice.h"
#include "paceline/parameter_server/coordinator/samples/part_planner.h"
#include "paceline/sync/registry.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// Checks invariant 22 on the parameter server: the main script computes one part of each batch, in
// order, and the other scripts lead it by a bounded number of batches. If no worker fails, they
// never fall behind it, in any epoch. Of a successor, it checks only the count.
class MainLoopChecker {
 public:
  explicit MainLoopChecker(const TestScenario& scenario) : scenario_(scenario) {
    const auto policy = sync::make_policy(scenario.policy);
    const bool is_main_corrupt = scenario.bad_worker && scenario.bad_worker->worker == WorkerId{0};
    is_checked_ = scenario.script && scenario.script->positions > 1 && !is_main_corrupt && policy &&
                  ((*policy)->is_asynchronous() || (*policy)->applies_whole_supersteps());
    keeps_count_ = is_checked_ && scenario.script->may_count;
    may_compute_ahead_ = policy && (*policy)->is_asynchronous();
    is_undisturbed_ = is_checked_ && is_undisturbed(scenario);
  }

  // In any other run, the user has declared the loop, or has accepted a wrong count.
  bool keeps_count() const { return keeps_count_; }
  void see_new_main() { is_checked_ = false; }

  std::string see_part_of_successor(std::uint64_t iterations, std::uint64_t batch) const {
    if (batch == iterations || scenario_.bad_worker) return {};
    return cat("invariant 22: the successor's loop is at step ", iterations, ", and the run at ",
               batch);
  }

  // Returns the broken invariant, or nothing.
  std::string see_part(bool is_main, std::uint64_t position, std::uint64_t count) {
    if (!is_checked_) return {};
    const ScriptOptions& script = *scenario_.script;
    const std::uint64_t batch = position / script.positions;
    begun_[batch] += count;
    if (!is_main) {
      const std::uint64_t lead = parameter_server::PartPlanner::kMaxLead + script.reads_ahead +
                                 (may_compute_ahead_ ? kMaxPassesAhead : 0);
      if (batch <= steps_ + lead) return {};
      return cat("invariant 22: a script leads the main one by ", batch - steps_, " batches");
    }
    if (batch > steps_) return cat("invariant 22: the main script skips step ", steps_);
    // The main worker may have to give a second opinion on a corrupt gradient.
    if (batch < steps_ && script.may_count && !scenario_.bad_worker)
      return cat("invariant 22: the main script repeats step ", batch);
    if (is_undisturbed_ && batch >= 2 && begun_[batch - 2] < script.positions)
      return cat("invariant 22: the main script leaves batch ", batch - 2, " behind");
    steps_ = std::max(steps_, batch + 1);
    return {};
  }

  // A script with a position must never get weights that have a part of a later batch.
  std::string see_progress(const protocol::RunProgress& progress) const {
    if (!is_undisturbed_ || !scenario_.script->has_position || progress.settled.empty()) return {};
    const protocol::Range last = progress.settled.back();
    if (last.begin + last.count <= steps_ * scenario_.script->positions) return {};
    return cat("invariant 22: the weights are ahead of the main script's step ", steps_);
  }

 private:
  static constexpr std::uint64_t kMaxPassesAhead =
      2 * parameter_server::LookaheadChoice::kMaxPassesPerPush - 1;

  static bool is_undisturbed(const TestScenario& scenario) {
    const auto is_steady = [](const Speed& speed) {
      return speed == Speed{.step = speed.step, .jitter = speed.jitter, .fixed = speed.fixed};
    };
    TestScenario without_script = scenario;
    without_script.script.reset();
    return without_script.is_calm() && scenario.run.takes_over && scenario.losses.empty() &&
           scenario.script->breaks_after.empty() && std::ranges::all_of(scenario.speeds, is_steady);
  }

  const TestScenario& scenario_;
  bool is_checked_ = false;
  bool keeps_count_ = false;
  bool may_compute_ahead_ = false;
  bool is_undisturbed_ = false;
  std::map<std::uint64_t, std::uint64_t> begun_;  // Positions of each batch.
  std::uint64_t steps_ = 0;                       // Steps that the main script has begun.
};

}  // namespace paceline::sim
