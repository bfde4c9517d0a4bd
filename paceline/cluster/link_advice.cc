#include "paceline/cluster/link_advice.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <set>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"
#include "paceline/cluster/placement.h"

namespace paceline::cluster {

void LinkAdvice::advance(const ClusterMap& map, const core::RunStats* stats) {
  constexpr Duration kWindow = std::chrono::seconds(15);
  if (has_advised_ || stats == nullptr || stats->phase != core::Phase::Training)
    return last_.reset();
  if (last_ && parts_.turn.now - last_->at < kWindow) return;
  const Traffic traffic = measure(map, *stats);
  if (last_ && last_->busy.size() == traffic.busy.size())
    judge(map, *last_, traffic, !stats->partitions.empty());
  last_ = traffic;
}

LinkAdvice::Traffic LinkAdvice::measure(const ClusterMap& map, const core::RunStats& stats) const {
  Traffic traffic{parts_.turn.now};
  for (std::uint32_t rank = 0; rank < stats.workers.size(); ++rank) {
    const std::optional<HostId> host = map.host_of(worker_node({rank}));
    if (!host || holds_a_shard(map, *host)) continue;
    traffic.pushed += static_cast<double>(stats.workers[rank].pushed_bytes);
    traffic.busy[rank] = stats.workers[rank].busy;
  }
  // The run counts only the sum of the pulls. A worker's share of them follows its pushes.
  const double share = traffic.pushed / std::max(static_cast<double>(stats.bytes.pushed), 1.0);
  traffic.pulled = share * static_cast<double>(stats.bytes.pulled);
  return traffic;
}

void LinkAdvice::judge(const ClusterMap& map, const Traffic& before, const Traffic& after,
                       bool is_partitioned) {
  constexpr double kMostlyBusy = 0.7;
  constexpr double kFull = 0.6;    // For both directions together, because BSP uses one at a time.
  constexpr double kBeyond = 1.5;  // The servers' links are faster than any that was measured.
  std::size_t suitable = 0;
  std::uint64_t fastest = 0;
  for (const Host& host : map.hosts) {
    if (may_hold_shards(map, host.id) && host.offer.workers > 0) ++suitable;
    fastest = std::max(fastest, host.offer.bytes_per_second);
  }
  const std::size_t holders = std::set(map.shards.begin(), map.shards.end()).size();
  const auto max_holders = std::min<std::uint64_t>({suitable, map.max_shards, kMaxServerHosts});
  if (suitable < kHostsToSpread || max_holders <= holders || fastest == 0) return;

  const double seconds = to_seconds(after.at - before.at);
  const double capacity = static_cast<double>(fastest) * static_cast<double>(holders) * seconds;
  const double up = (after.pushed - before.pushed) / capacity;
  const double down = (after.pulled - before.pulled) / capacity;
  if (up + down < kFull || std::max(up, down) > kBeyond) return;
  // A full link holds up every worker. A mean would also fall because of a straggler or a dead
  // host.
  double busy = 0;
  for (const auto& [rank, time] : after.busy) {
    if (before.busy.contains(rank))
      busy = std::max(busy, to_seconds(time - before.busy.at(rank)) / seconds);
  }
  if (busy <= 0 || busy > kMostlyBusy) return;

  const double needed = std::ceil(static_cast<double>(holders) / busy);
  has_advised_ = true;
  parts_.turn.notify(cat(
      "warning: the link of ", name_of(map, map.shards.front()),
      " limits the run: the workers of other machines compute at most ", fixed(100 * busy, 0),
      "% of the time. To share its traffic, add --set cluster.server_hosts=",
      fixed(std::min(needed, static_cast<double>(max_holders)), 0),
      is_partitioned ? ". More hosts then see each host's gradients, which can reveal its samples"
                     : ""));
}

}  // namespace paceline::cluster
