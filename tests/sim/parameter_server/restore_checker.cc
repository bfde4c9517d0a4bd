#include "tests/sim/parameter_server/restore_checker.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::sim {

void RestoreChecker::see_input(Pid pid, const core::Input& input) {
  const auto* received = std::get_if<core::Received>(&input);
  if (received == nullptr) return;
  if (const auto* marker = std::get_if<protocol::CommitMarker>(&received->message))
    workers_[pid].samples_at[marker->version] = marker->progress.samples;
}

void RestoreChecker::see_compute(Pid pid, const core::Compute& compute) {
  const Version version = compute.heads.front().version;
  const bool is_whole =
      std::ranges::all_of(compute.heads, [&](const auto& head) { return head.version == version; });
  Worker& worker = workers_[pid];
  worker.samples = is_whole ? worker.samples_at[version] : 0;
  worker.samples_at.clear();
}

void RestoreChecker::see_end(Pid pid) {
  workers_.erase(pid);
  std::erase_if(sources_, [&](const Source& source) { return source.worker == pid; });
}

RestoreChecker::Source RestoreChecker::disk_of(Site site) const {
  const Disk& disk = hosts_.disk(site);
  const std::uint64_t whole = disk.checkpoint ? disk.checkpoint->samples : 0;
  return {site, std::nullopt, std::max(whole, disk.cached ? disk.cached->samples : 0), whole};
}

bool RestoreChecker::counts(Site site) const {
  return hosts_.runs(site) && health_.is_healthy(site) && (scenario_.agent.trusts_all || site == 0);
}

void RestoreChecker::see_coordinator(Site leader, bool has_new_servers) {
  sources_.clear();
  if (!has_new_servers || scenario_.hosts.empty()) return;
  leader_ = disk_of(leader);
  for (const auto& [pid, worker] : workers_)
    sources_.push_back({topology_.site_of(pid), pid, worker.samples});
  for (Site site = 0; site < scenario_.sites(); ++site) {
    if (topology_.is_reachable(site)) sources_.push_back(disk_of(site));
  }
}

std::string RestoreChecker::see(const core::RunStats& stats) {
  std::erase_if(sources_, [&](const Source& source) {
    return health_.is_forked() || !counts(leader_.site) || !counts(source.site);
  });
  if (stats.phase != core::Phase::Training) return {};
  const std::uint64_t positions = scenario_.script ? scenario_.script->positions : 1;
  for (const Source& source : std::exchange(sources_, {})) {
    const std::string place =
        cat(source.worker ? "a worker" : "the disk", " of ", key_of(source.site));
    if (source.weights / positions > stats.samples.applied) {
      return cat("invariant 3: the run goes on after ", stats.samples.applied, ", although ", place,
                 " has the weights after ", source.weights / positions);
    }
    if (source.optimizer > leader_.optimizer) {
      return cat("invariant 3: the run takes the optimizer state after ", leader_.optimizer,
                 ", although ", place, " has that after ", source.optimizer);
    }
  }
  return {};
}

}  // namespace paceline::sim
