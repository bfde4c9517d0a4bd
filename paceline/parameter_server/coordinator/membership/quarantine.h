#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/gradient_guard.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/push_tracker.h"

namespace paceline::parameter_server {

// Applies the GradientGuard's decisions to the roles with servers. A worker whose push is left out
// begins a new incarnation. It then waits until other workers have trained the samples of that
// push.
//
// A script's main worker cannot be removed, because the run ends with it. Once it is banned, it
// gets one step in each epoch, so that its loop goes on. That step is left out.
//
// Invariant: a worker that is held back has no samples, so nobody waits for it.
class Quarantine {
 public:
  Quarantine(core::Outbox& out, core::RunStats& stats, const Roster& roster, const Ledger& ledger,
             bool has_main_worker);

  // Takes the pushes of one update. Moves those that must be left out to the result.
  std::vector<PendingPush> check(std::vector<PendingPush>& pushes);
  // A server has found corrupt values in a push of this worker. It gets a strike at once.
  void reject(WorkerId worker, const std::string& why);
  // The ledger has settled these pushes.
  void settled(std::span<const PendingPush> pushes);
  // No worker trains, so nobody may be held back. False: only a banned worker is left.
  bool release_all();

  void forget(WorkerId worker) { guard_.forget(worker); }  // A new host has its rank.

  bool holds_back(WorkerId worker) const;
  bool is_banned(WorkerId worker) const { return guard_.is_banned(worker); }
  bool is_removed(WorkerId worker) const { return is_banned(worker) && !is_main(worker); }
  std::optional<WorkerId> suspect() const { return guard_.suspect(); }
  // The caller must end the incarnations of these workers.
  std::vector<WorkerId> take_expelled() { return std::exchange(expelled_, {}); }

 private:
  bool is_main(WorkerId worker) const {
    return has_main_worker_ && worker == roster_.machines().main();
  }
  std::optional<WorkerId> find_outlier(std::span<const PendingPush> pushes);
  void count_failures(std::span<const PendingPush> pushes);

  const Roster& roster_;
  const Ledger& ledger_;
  const bool has_main_worker_;
  core::GradientGuard guard_;
  std::vector<Batch> suspect_samples_;        // Samples of the suspect's push.
  std::map<WorkerId, std::uint64_t> failed_;  // Consecutive pushes without a gradient.
  std::vector<WorkerId> expelled_;
  // Values of Ledger::samples(), which grows with each epoch.
  std::optional<std::uint64_t> main_waits_in_;
  std::optional<std::uint64_t> main_was_alone_in_;
};

}  // namespace paceline::parameter_server
