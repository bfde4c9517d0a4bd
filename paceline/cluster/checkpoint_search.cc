#include "paceline/cluster/checkpoint_search.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {

void CheckpointSearch::take(const CheckpointFetched& fetched) {
  if (fetching_ == fetched.fetch) fetched_ = fetched;
}

void CheckpointSearch::abandon_fetch() {
  if (!fetched_) fetching_.reset();
}

bool CheckpointSearch::advance(ClusterMap& map, const core::RunStats* stats) {
  const core::SavedProgress& own = map.find(parts_.self)->offer.checkpoint;
  const core::SavedProgress before = own;
  list_checkpoints(map);
  // A worker of this host has ended, and has left its weights after the coordinator read the disk.
  const bool is_unread = own.exceeds(before) && (!stats || own.exceeds(stats->checkpoints.newest));
  if (is_unread && map.stage == Stage::Restoring && parts_.children.living(kCoordinator))
    return true;
  if (stats == nullptr) return false;
  // After a lost server, the planner has cleared this host's entry. The coordinator could read the
  // checkpoint, so the next leader must know of it if this host fails too.
  if (map.stage == Stage::Restoring && map.engine == core::Engine::ParameterServer &&
      map.hosts.size() > 1)
    map.find(parts_.self)->offer.checkpoint.raise_to(stats->checkpoints.newest);
  std::optional<core::SavedProgress> beyond = stats->checkpoints.awaits_beyond;
  if (!map.wants_checkpoints()) {
    for (const auto& [id, wait] : std::exchange(waits_, {})) {
      parts_.turn.notify(cat("warning: ", name_of(map, id),
                             " has a newer checkpoint than this machine. To use it, resume there"));
    }
    return false;
  }
  if (fetched_ && finish_fetch(map, beyond.has_value())) return true;
  const Host* const source = fetching_ ? map.find(fetching_->from) : nullptr;
  if (source == nullptr || source->presence == Presence::Lost) fetching_.reset();
  if (beyond && !fetching_) {
    beyond->raise_to(own);
    search(map, *beyond, stats->last_applied - stats->started);
  }
  if (!beyond && stats->training) waits_.clear();
  return false;
}

// Only a changed report counts, so a checkpoint on which the search has given up stays out.
void CheckpointSearch::list_checkpoints(ClusterMap& map) {
  if (map.hosts.size() == 1) return;  // A host that is alone saves a change of the map.
  std::erase_if(listed_, [&](const auto& each) { return map.find(each.first) == nullptr; });
  for (Host& host : map.hosts) {
    const HostReport* const report = host.is_trusted ? reports_.of(host.id) : nullptr;
    if (report == nullptr || listed_[host.id] == report->checkpoint) continue;
    listed_[host.id] = report->checkpoint;
    host.offer.checkpoint.raise_to(report->checkpoint);
  }
}

// A coordinator that has found a replica meanwhile goes on. It has not read this checkpoint, so the
// map must not call it this host's.
bool CheckpointSearch::finish_fetch(ClusterMap& map, bool is_awaited) {
  const auto [fetch, progress] = *std::exchange(fetched_, std::nullopt);
  const HostId from = fetch.from;
  fetching_.reset();
  Host* const source = map.find(from);
  if (!is_awaited || source == nullptr) return false;
  if (progress) {
    map.find(parts_.self)->offer.checkpoint.raise_to(*progress);
    // The host may have less than it has offered.
    core::SavedProgress& offer = source->offer.checkpoint;
    (fetch.part == core::ModelPart::Weights ? offer.weights : offer.optimizer) =
        progress->of(fetch.part);
    waits_.erase(from);
    return true;
  }
  const Time now = parts_.turn.now;
  Wait& wait = waits_.try_emplace(from, Wait{now}).first->second;
  if (wait.retry_at == Time{}) wait.since = now;  // The fetch may have been long.
  wait.retry_at = now + parts_.options.election_timeout;
  const bool is_final = progress.error().code != Code::Unavailable ||
                        now >= wait.since + parts_.options.rejoin_timeout;
  if (is_final) give_up(map, *source, to_string(progress.error()));
  return false;
}

// Returns how long the run waits for a lost host. A lost master's checkpoint may be a single push
// ahead of the workers. So a long wait must not exceed the time to train the difference again.
Duration CheckpointSearch::wait_limit(const ClusterMap& map, const Host& host,
                                      const core::SavedProgress& beyond, Duration trained) const {
  constexpr Duration kShortWait = std::chrono::seconds(60);
  if (map.is_cut_short()) return {};
  const Duration limit = parts_.options.rejoin_timeout;
  const std::uint64_t offered = host.offer.checkpoint.weights;
  const bool is_restoring = map.stage == Stage::Restoring;
  if (!is_restoring && trained <= Duration::zero()) return limit;
  if (beyond.weights == 0 || offered <= beyond.weights) return limit;
  // In lockstep, this host may have been cut off. Then `trained` covers only its own steps.
  const auto timed = static_cast<double>(is_restoring ? offered : beyond.weights);
  const double again = to_seconds(trained) * static_cast<double>(offered - beyond.weights) / timed;
  return std::min(limit, std::max(kShortWait, from_seconds(std::min(again, to_seconds(limit)))));
}

// The hosts that are present come first, because they may be lost too while the run waits.
void CheckpointSearch::search(ClusterMap& map, const core::SavedProgress& beyond,
                              Duration trained) {
  Turn& turn = parts_.turn;
  const auto has_newer_state = [&](const Host& host) {
    return offered_checkpoint(host).optimizer > beyond.optimizer;
  };
  const core::ModelPart part = std::ranges::any_of(map.hosts, has_newer_state)
                                   ? core::ModelPart::Optimizer
                                   : core::ModelPart::Weights;
  const auto rank = [&](const Host& host) {
    return std::pair(host.presence != Presence::Lost, host.offer.checkpoint.of(part));
  };
  std::map<HostId, Wait> waits;
  const Host* best = nullptr;
  for (Host& host : map.hosts) {
    if (!offered_checkpoint(host).exceeds(beyond)) continue;
    const Wait wait = waits_.try_emplace(host.id, Wait{turn.now}).first->second;
    const Duration limit = wait_limit(map, host, beyond, trained);
    if (host.presence == Presence::Lost && turn.has_come(wait.since + limit)) {
      give_up(map, host,
              map.is_cut_short()
                  ? "the run is ending. To use it, resume there"
                  : cat("it has not come back within ", fixed(to_seconds(limit), 0), " s"));
      continue;
    }
    waits[host.id] = wait;
    if (best == nullptr || rank(host) > rank(*best)) best = &host;
  }
  waits_ = std::move(waits);
  if (best == nullptr) return;
  Wait& wait = waits_.at(best->id);
  const std::string name = name_of(map, best->id);
  if (best->presence == Presence::Lost) {
    if (std::exchange(wait.is_announced, true)) return;
    const Duration limit = wait_limit(map, *best, beyond, trained);
    turn.notify(cat("warning: no worker has the newest model. The run waits up to ",
                    fixed(to_seconds(wait.since + limit - turn.now), 0), " s for ", name,
                    ", which has a checkpoint (cluster.rejoin_timeout)"));
  } else if (turn.has_come(wait.retry_at)) {
    if (wait.retry_at == Time{})
      turn.notify(
          cat("the run takes the checkpoint of ", name, ", which is newer than this machine's"));
    fetching_ = {.from = best->id, .part = part, .is_urgent = true, .asked = turn.now};
    turn.emit(*fetching_);
  }
}

void CheckpointSearch::give_up(const ClusterMap& map, Host& host, const std::string& why) {
  parts_.turn.notify(
      cat("warning: the run goes on without the checkpoint of ", name_of(map, host.id), ": ", why));
  host.offer.checkpoint.forget_checkpoints();
  waits_.erase(host.id);
}

}  // namespace paceline::cluster
