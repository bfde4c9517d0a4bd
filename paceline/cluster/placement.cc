#include "paceline/cluster/placement.h"

#include <algorithm>
#include <map>
#include <set>
#include <utility>

namespace paceline::core::agent {
namespace {

constexpr double kMuchSlower = 4;                 // For links.
constexpr std::uint64_t kLargeModel = 1U << 22U;  // Parameters that need 0.13 s at 1 Gbit/s.
// A host keeps a shard and a backup. Each has the parameter, a push, and AdamW's two moments.
constexpr double kBytesOfAParameter = 32;

double median_bandwidth(const ClusterMap& map, const std::vector<HostId>& hosts) {
  std::vector<std::uint64_t> known;
  for (const HostId id : hosts) {
    const Host* const host = map.find(id);
    if (host != nullptr && host->offer.bytes_per_second > 0) {
      known.push_back(host->offer.bytes_per_second);
    }
  }
  if (known.empty()) return 1;
  std::ranges::sort(known);
  return static_cast<double>(known[(known.size() - 1) / 2]);
}

// Returns the host's bandwidth as a multiple of the median. An unknown one counts as the median.
double speed_of(const Offer& offer, double median) {
  return offer.bytes_per_second == 0 ? 1 : static_cast<double>(offer.bytes_per_second) / median;
}

bool has_room(const ClusterMap& map, const Offer& offer, double share_of_the_model) {
  const double bytes = kBytesOfAParameter * static_cast<double>(map.parameter_count);
  return offer.memory_bytes == 0 || map.engine != Engine::ParameterServer ||
         bytes * share_of_the_model <= static_cast<double>(offer.memory_bytes);
}

std::optional<bool> is_slow(const ClusterMap& map, HostId id) {
  const Host* const host = map.find(id);
  return host == nullptr ? std::nullopt : host->is_slow;
}

// Returns the samples a second of the host's fastest worker, or 0 if none has made enough steps.
double compute_rate(const Host& host, const RunStats& stats) {
  double rate = 0;
  const std::size_t end =
      std::min<std::size_t>(host.first_worker + host.offer.workers, stats.workers.size());
  for (std::size_t rank = host.first_worker; rank < end; ++rank) {
    const WorkerStats& worker = stats.workers[rank];
    if (worker.applied.pushes < 2 || worker.busy <= Duration{}) continue;
    const double step_size =
        static_cast<double>(worker.applied.samples) / static_cast<double>(worker.applied.pushes);
    rate = std::max(rate, step_size * static_cast<double>(worker.steps) / to_seconds(worker.busy));
  }
  return rate;
}

// Loads counts the shards of each suitable host.
class Loads {
 public:
  Loads(const ClusterMap& map, std::size_t shards) : map_(map), shards_(shards) {
    const std::vector<HostId> hosts = suitable_hosts(map);
    median_ = median_bandwidth(map, hosts);
    for (const HostId id : hosts) loads_[id] = 0;
  }

  bool spreads() const {
    const auto is_fast = [&](const auto& each) { return is_slow(map_, each.first) == false; };
    return loads_.size() >= kHostsToSpread || std::ranges::count_if(loads_, is_fast) == 2;
  }
  bool has(HostId id) const { return loads_.contains(id); }
  HostId add(HostId id) {
    if (has(id)) ++loads_[id];
    return id;
  }
  // Returns the host with the lowest cost after it gets one more shard. The leader wins a tie.
  HostId idlest() const {
    if (!spreads() && has(map_.leader)) return map_.leader;
    return std::ranges::min_element(loads_, {},
                                    [&](const auto& each) {
                                      return std::pair(cost(each.first, each.second + 1),
                                                       each.first != map_.leader);
                                    })
        ->first;
  }
  // If moving a shard relieves the busiest host, this counts the move and returns both hosts.
  std::optional<std::pair<HostId, HostId>> move_one() {
    const auto& [from, load] = *std::ranges::max_element(
        loads_, {}, [&](const auto& each) { return cost(each.first, each.second); });
    const HostId to = idlest();
    if (cost(to, loads_[to] + 1) >= cost(from, load)) return std::nullopt;
    --loads_[from];
    return std::pair(from, add(to));
  }

 private:
  // Returns how long the host needs for `load` shards. Its first shard is free.
  double cost(HostId id, std::size_t load) const {
    constexpr double kNoRoom = 1e6;
    const Host* const host = map_.find(id);
    if (load <= 1 || host == nullptr) return 0;
    const auto shards = static_cast<double>(load);
    const bool fits = has_room(map_, host->offer, shards / static_cast<double>(shards_));
    return (fits ? 0 : kNoRoom) + shards / std::min(speed_of(host->offer, median_), kMuchSlower);
  }

  const ClusterMap& map_;
  std::size_t shards_;
  double median_ = 1;
  std::map<HostId, std::size_t> loads_;
};

}  // namespace

void rate_hosts(ClusterMap& map, const RunStats& stats) {
  // A host is marked as slow at one threshold, and cleared at another. This hysteresis keeps a
  // shard from moving back and forth.
  constexpr double kSlow = 2;
  constexpr double kFast = 1.5;
  if (map.parameter_count < kLargeModel) return;
  std::vector<double> rates;
  for (const Host& host : map.hosts) {
    if (may_hold_shards(map, host.id)) rates.push_back(compute_rate(host, stats));
  }
  std::erase(rates, 0);
  if (rates.empty()) return;
  std::ranges::sort(rates);
  const double median = rates[rates.size() / 2];
  for (Host& host : map.hosts) {
    const double rate = compute_rate(host, stats);
    if (rate > 0 && rate * kSlow < median) host.is_slow = true;
    if (rate * kFast > median) host.is_slow = false;
  }
}

bool may_hold_shards(const ClusterMap& map, HostId id) {
  const Host* const host = map.find(id);
  return host != nullptr && host->presence == Presence::Active && host->is_trusted &&
         !host->is_unfit && !host->offer.is_secondary &&
         (!host->offer.address.empty() || id == map.leader);
}

std::vector<HostId> suitable_hosts(const ClusterMap& map) {
  std::vector<HostId> hosts;
  for (const Host& host : map.hosts) {
    if (may_hold_shards(map, host.id)) hosts.push_back(host.id);
  }
  const double median = median_bandwidth(map, hosts);
  const double share = 1 / static_cast<double>(std::max<std::size_t>(hosts.size(), 1));
  std::erase_if(hosts, [&](HostId id) {
    const Offer& offer = map.find(id)->offer;
    return speed_of(offer, median) * kMuchSlower < 1 || is_slow(map, id) == true ||
           !has_room(map, offer, share);
  });
  if (hosts.empty()) hosts.push_back(map.leader);
  return hosts;
}

std::uint32_t shard_count(const ClusterMap& map, std::uint32_t least) {
  std::uint64_t hosts = suitable_hosts(map).size();
  if (hosts < kHostsToSpread) return least;
  if (map.parameter_count != 0) hosts = std::min(hosts, map.parameter_count);
  return std::max(least,
                  static_cast<std::uint32_t>(std::min<std::uint64_t>(hosts, kMaxAutoShards)));
}

std::vector<Shard> place_shards(const ClusterMap& map, std::uint32_t count) {
  Loads loads(map, count);
  std::vector<Shard> shards(count);
  for (Shard& shard : shards) shard.primary = loads.add(loads.idlest());
  return shards;
}

std::vector<HostId> place_again(const ClusterMap& map, bool balances) {
  Loads loads(map, map.shards.size());
  const bool spreads = balances && loads.spreads();
  const auto stays = [&](const Shard& shard) {
    const bool should_move = spreads || (balances && is_slow(map, shard.primary) == true);
    return loads.has(shard.primary) || (!should_move && may_hold_shards(map, shard.primary));
  };
  for (const Shard& shard : map.shards) {
    if (stays(shard)) loads.add(shard.primary);
  }
  std::vector<HostId> hosts;
  for (const Shard& shard : map.shards) {
    const bool has_suitable_backup = shard.backup && loads.has(*shard.backup);
    hosts.push_back(stays(shard) ? shard.primary
                                 : loads.add(has_suitable_backup ? *shard.backup : loads.idlest()));
  }
  while (const auto move = spreads ? loads.move_one() : std::nullopt) {
    // A shard moves fastest to the host of its backup.
    std::optional<std::size_t> chosen;
    for (std::size_t index = 0; index < hosts.size(); ++index) {
      if (hosts[index] != move->first) continue;
      if (!chosen || map.shards[index].backup == move->second) chosen = index;
    }
    hosts[chosen.value_or(0)] = move->second;
  }
  return hosts;
}

std::optional<HostId> place_backup(const std::vector<HostId>& suitable, HostId primary) {
  const auto after = std::ranges::upper_bound(suitable, primary);
  const HostId next = after == suitable.end() ? suitable.front() : *after;
  return next == primary ? std::nullopt : std::optional(next);
}

std::vector<Shard> place_aggregators(const ClusterMap& map) {
  const auto active = std::ranges::count(map.hosts, Presence::Active, &Host::presence);
  std::set<HostId> idle;
  for (const HostId id : suitable_hosts(map)) {
    if (may_hold_shards(map, id) && idle.size() < kMaxShards) idle.insert(id);
  }
  if (static_cast<std::size_t>(active) < kHostsToSpread) return {};
  std::vector<Shard> shards = map.shards;
  const std::size_t kept = std::min(shards.size(), idle.size());
  shards.resize(idle.size());
  std::vector<std::size_t> vacant;
  for (std::size_t index = 0; index < shards.size(); ++index) {
    if (index >= kept || idle.erase(shards[index].primary) == 0) vacant.push_back(index);
  }
  for (const std::size_t index : vacant) shards[index] = {idle.extract(idle.begin()).value()};
  return shards;
}

}  // namespace paceline::core::agent
