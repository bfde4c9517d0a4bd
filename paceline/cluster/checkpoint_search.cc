#include "paceline/cluster/checkpoint_search.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"

namespace paceline::core::agent {

void CheckpointSearch::take(const CheckpointFetched& fetched) {
  if (fetching_ == fetched.from) fetched_ = fetched;
}

bool CheckpointSearch::advance(ClusterMap& map, const RunStats* stats) {
  if (stats == nullptr) return false;
  std::uint64_t& own = map.find(parts_.self)->offer.checkpoint;
  // A host that is alone tells nobody, and saves a change of the map.
  if (map.hosts.size() > 1) own = std::max(own, stats->checkpoints.newest);
  const std::optional<std::uint64_t>& beyond = stats->checkpoints.awaits_beyond;
  if (map.stopping) {
    for (const auto& [id, wait] : std::exchange(waits_, {})) {
      parts_.turn.notify(cat(name_of(map, id),
                             " has a newer checkpoint than this machine. To use it, resume there"));
    }
    return false;
  }
  if (fetched_ && finish_fetch(map, beyond.has_value())) return true;
  if (beyond && !fetching_) search(map, std::max(*beyond, own));
  if (!beyond && stats->training) waits_.clear();
  return false;
}

// A coordinator that has found a replica meanwhile goes on. It has not read this checkpoint, so the
// map must not call it this host's.
bool CheckpointSearch::finish_fetch(ClusterMap& map, bool is_awaited) {
  const auto [from, samples] = *std::exchange(fetched_, std::nullopt);
  fetching_.reset();
  Host* const source = map.find(from);
  if (!is_awaited || source == nullptr) return false;
  if (samples) {
    std::uint64_t& own = map.find(parts_.self)->offer.checkpoint;
    own = std::max(own, source->offer.checkpoint = *samples);
    waits_.erase(from);
    return true;
  }
  const Time now = parts_.turn.now;
  Wait& wait = waits_.try_emplace(from, Wait{now}).first->second;
  wait.retry_at = now + parts_.options.election_timeout;
  const bool is_final = samples.error().code != Code::Unavailable ||
                        now >= wait.since + parts_.options.rejoin_timeout;
  if (is_final) give_up(map, *source, to_string(samples.error()));
  return false;
}

// The hosts that are present come first, because they may be lost too while the run waits.
void CheckpointSearch::search(ClusterMap& map, std::uint64_t beyond) {
  Turn& turn = parts_.turn;
  const Duration limit = parts_.options.rejoin_timeout;
  const auto rank = [](const Host& host) {
    return std::pair(host.presence != Presence::Lost, host.offer.checkpoint);
  };
  std::map<HostId, Wait> waits;
  const Host* best = nullptr;
  for (Host& host : map.hosts) {
    if (offered_checkpoint(host) <= beyond) continue;
    const Wait wait = waits_.try_emplace(host.id, Wait{turn.now}).first->second;
    if (host.presence == Presence::Lost && turn.has_come(wait.since + limit)) {
      give_up(map, host, cat("it has not come back within ", fixed(to_seconds(limit), 0), " s"));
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
    turn.notify(cat("no worker has the newest model. The run waits up to ",
                    fixed(to_seconds(wait.since + limit - turn.now), 0), " s for ", name,
                    ", which has a checkpoint (cluster.rejoin_timeout)"));
  } else if (turn.has_come(wait.retry_at)) {
    if (wait.retry_at == Time{})
      turn.notify(cat("no worker has the newest model, so the run takes the checkpoint of ", name));
    turn.emit(FetchCheckpoint{*(fetching_ = best->id)});
  }
}

void CheckpointSearch::give_up(const ClusterMap& map, Host& host, const std::string& why) {
  parts_.turn.notify(
      cat("the run goes on without the checkpoint of ", name_of(map, host.id), ": ", why));
  host.offer.checkpoint = 0;
  waits_.erase(host.id);
}

}  // namespace paceline::core::agent
