#include "tests/sim/rollback_checker.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/core/failures.h"

namespace paceline::sim {
namespace {

// A coordinator reports to its agent twice a second, and the agent tells the others as often.
constexpr Duration kLastMoments = std::chrono::milliseconds(1500);
constexpr Duration kJoining = std::chrono::seconds(10);  // Time from a boot until the admission.

std::uint64_t last_of(const std::map<Time, std::uint64_t>& history) {
  return history.empty() ? 0 : history.rbegin()->second;
}

}  // namespace

RollbackChecker::RollbackChecker(const World& world, const TestScenario& scenario, Hosts& hosts)
    : world_(world),
      scenario_(scenario),
      hosts_(hosts),
      is_on_(std::ranges::count(scenario.host_faults, HostFault::Kind::Reboot, &HostFault::kind) >
             0) {}

void RollbackChecker::note(History& history, std::uint64_t value) const {
  if (value != last_of(history)) history[world_.now()] = value;
}

// The run has announced each step back, so that stays.
void RollbackChecker::forget_last_moments(History& history) const {
  const std::uint64_t last = last_of(history);
  history.erase(history.lower_bound(world_.now() - kLastMoments), history.end());
  note(history, std::min(last, last_of(history)));
}

void RollbackChecker::see_reboot(Site site, Duration length) {
  History& checkpoints = checkpoints_[hosts_.first_site_of(site)];
  forget_last_moments(checkpoints);
  if (site == leader_) forget_last_moments(applied_);
  if (length + kJoining > scenario_.agent.rejoin_timeout) checkpoints.clear();
}

void RollbackChecker::see_warning(const std::string& text) {
  has_warned_ |= text.starts_with(core::kGoesBack);
}

std::string RollbackChecker::see(Site site, const core::RunStats& stats) {
  if (!is_on_ || !hosts_.runs(site)) return {};
  // A new coordinator inherits the counts of its own host only.
  again_ = std::min(again_, stats.samples.again.all());
  if (!stats.training || stats.phase != core::Phase::Training) return {};
  leader_ = site;
  const std::string broken = check(last_of(applied_), stats);
  note(applied_, stats.samples.applied);
  const auto& checkpoint = hosts_.disk(site).checkpoint;
  if (checkpoint)
    note(checkpoints_[hosts_.first_site_of(site)], checkpoint->in_units(checkpoint->samples));
  again_ = stats.samples.again.all();
  has_warned_ = false;
  return broken;
}

std::string RollbackChecker::check(std::uint64_t reached, const core::RunStats& stats) const {
  const std::uint64_t applied = stats.samples.applied;
  if (applied + 1 >= reached) return {};
  const std::string what = cat("invariant 16: the run goes back from ", reached, " to ", applied);
  const std::uint64_t position =
      stats.lockstep ? stats.version : applied;  // with lockstep's backlog
  for (const auto& [machine, history] : checkpoints_) {
    if (std::min(last_of(history), reached) <= position) continue;
    return cat(what, ", although ", key_of(machine), " has a checkpoint of ", last_of(history));
  }
  if (!has_warned_) return cat(what, " in silence");
  const std::uint64_t counted = stats.samples.again.all() - again_;
  return counted < reached - applied ? cat(what, ", and counts only ", counted) : "";
}

}  // namespace paceline::sim
