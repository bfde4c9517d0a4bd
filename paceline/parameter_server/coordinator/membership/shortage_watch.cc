#include "paceline/parameter_server/coordinator/membership/shortage_watch.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::parameter_server {

std::optional<core::Stop> ShortageWatch::take(const PendingPush& push) {
  if (!push.trained.empty()) {
    empty_pushes_ = 0;
    return std::nullopt;
  }
  ++run_.stats.pushes.failed;
  // One broken machine must not end a run that another machine can go on with.
  const auto is_here = [&](WorkerId id) { return !run_.roster.is_remote(id); };
  if (!is_here(push.id.worker) && std::ranges::any_of(run_.roster.ready_workers(), is_here))
    return std::nullopt;
  if (empty_pushes_++ == 0) first_empty_ = push.id.worker;
  if (empty_pushes_ < 10 + 2 * std::uint64_t{run_.roster.slots()}) return std::nullopt;
  return core::failed_stop(
      cat("the last ", empty_pushes_,
          " pushes had no gradient: ", run_.metrics.last_problem(first_empty_),
          norms_.has_grown() ? ". Training has diverged. Lower the learning rate" : ""));
}

std::optional<core::Stop> ShortageWatch::tick() {
  const Time now = run_.out.now();
  const Roster& roster = run_.roster;
  const core::Timeouts& timeouts = run_.options.timeouts;
  if (roster.count() > 0) rejoin_.reset();
  const bool awaits_reboot = roster.count() == 0 && rejoin_.holds(run_.out);
  if (awaits_reboot || roster.ready_count() > 0) {
    last_ready_at_ = now;
    return std::nullopt;
  }
  // A worker in quarantine waits for others to train its samples, so it would wait for ever if no
  // other worker is left. It counts as awaited itself. Only a second awaited worker may still come.
  const bool may_come = roster.awaited_count() > 1 && now - last_ready_at_ <= timeouts.workers;
  const bool is_banned = !may_come && !quarantine_.release_all();
  const auto stop = [&](const auto&... why) {
    return core::Stop{run_.failures.exit_code(), cat(why...)};
  };
  if (const Duration alone = now - roster.empty_since();
      roster.count() == 0 && alone > timeouts.workers) {
    return stop("no worker is left since ", seconds_text(alone), rejoin_.advice());
  }
  if (is_banned) {
    return stop("only ", name_of(run_.stats, roster.machines().main()),
                " is left, and its gradients are corrupt; resume the run on another machine");
  }
  if (now - last_ready_at_ <= timeouts.workers + timeouts.start) return std::nullopt;
  return stop("no worker has reached all servers for ", seconds_text(now - last_ready_at_),
              "; check the network between the machines, and resume");
}

}  // namespace paceline::parameter_server
