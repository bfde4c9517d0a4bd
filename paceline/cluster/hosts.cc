#include "paceline/cluster/hosts.h"

#include <algorithm>
#include <limits>
#include <utility>
#include <vector>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"

namespace paceline::cluster {
namespace {

// With these lengths a map of kMaxHosts fits into one message.
constexpr std::size_t kLongestName = 64;
constexpr std::size_t kLongestKey = 64;
constexpr std::size_t kLongestAddress = 262;
// Maximum number of lost hosts that a run remembers when others join. A restarted agent is a new
// host each time.
constexpr std::ptrdiff_t kLostHostsKept = 16;
// Each worker has its own links, and so its own share of the first host's memory.
constexpr std::uint32_t kMaxUntrustedWorkers = 16;

std::optional<std::uint32_t> free_ranks(const ClusterMap& map, std::uint32_t count) {
  std::vector<std::pair<std::uint32_t, std::uint32_t>> taken;
  for (const Host& host : map.hosts) taken.emplace_back(host.first_worker, host.offer.workers);
  std::ranges::sort(taken);
  std::uint32_t first = 0;
  for (const auto& [begin, size] : taken) {
    if (begin >= first + count) break;
    first = std::max(first, begin + size);
  }
  const bool fits = first + count <= kMaxWorkers && map.hosts.size() < kMaxHosts &&
                    map.next_host < std::numeric_limits<HostId>::max();
  return fits ? std::optional(first) : std::nullopt;
}

// A lost host gives way to a newcomer that needs its place, or that has its address now.
void make_room(ClusterMap& map, const Offer& offer) {
  const auto is_dispensable = [&](const Host& host) {
    return host.presence == Presence::Lost && !host.votes && !holds_a_shard(map, host.id);
  };
  std::erase_if(map.hosts, [&](const Host& host) {
    return !offer.address.empty() && host.offer.address == offer.address && is_dispensable(host);
  });
  for (auto lost = std::ranges::count_if(map.hosts, is_dispensable); lost > 0; --lost) {
    if (lost <= kLostHostsKept && free_ranks(map, offer.workers)) return;
    map.hosts.erase(std::ranges::find_if(map.hosts, is_dispensable));
  }
}

Presence presence_of(const Host& host, bool is_leader, Reports& reports, const Options& options) {
  if (host.presence == Presence::Expelled) return host.presence;
  const bool was_present = host.presence != Presence::Lost;
  if (was_present && !is_leader && reports.has_been_silent(host.id, options.lost_after)) {
    reports.forget(host.id);
    return Presence::Lost;
  }
  const HostReport* const report = reports.of(host.id);
  if (report == nullptr) return host.presence;
  if (report->is_leaving) return Presence::Leaving;
  return was_present ? host.presence : Presence::Active;
}

std::string news_of(const Host* before, const Host& host, bool leads) {
  const std::uint32_t workers = host.offer.workers;
  if (before == nullptr) return cat(" joins with ", counted(workers, "worker"));
  if (before->presence == host.presence) return {};
  switch (host.presence) {
    case Presence::Active:
      return leads ? " is back, and follows this one from now on" : " is back";
    case Presence::Lost:
      return host.has_restarted ? " has restarted" : " does not answer, and counts as lost";
    case Presence::Leaving:
      return " leaves the run";
    case Presence::Expelled:
      return " is removed from the run";
  }
  return {};
}

}  // namespace

Status admit(ClusterMap& map, Offer offer, const Options& options) {
  const auto refuse = [](const std::string& why, std::string fix) {
    return invalid(cat("the run does not take this machine: ", why), std::move(fix));
  };
  if (const Host* const known = map.find_key(offer.key)) {
    if (known->presence != Presence::Expelled) return {};
    return refuse("the run's owner has removed it", "ask the owner for the new token");
  }
  if (map.stopping)  // With this code, a process of a job waits for the job's next run.
    return fail(Code::Refused, "the run is ending", "join when the run has been resumed");
  const std::uint32_t max_workers = options.trusts_all ? kMaxWorkersOfHost : kMaxUntrustedWorkers;
  if (offer.workers == 0 || offer.workers > max_workers) {
    return refuse(cat("it brings ", offer.workers, " workers"), cat("bring 1 to ", max_workers));
  }
  if (offer.key.empty() || offer.key.size() > kLongestKey ||
      offer.address.size() > kLongestAddress) {
    return refuse("its key or its address has the wrong length", "check --advertise");
  }
  offer.name = offer.name.substr(0, kLongestName);
  make_room(map, offer);
  const std::optional<std::uint32_t> first = free_ranks(map, offer.workers);
  if (!first) {
    return refuse(
        cat("the run has room for ", kMaxHosts, " machines and ", kMaxWorkers, " workers"),
        "bring fewer workers, or remove a machine");
  }
  map.hosts.push_back({.id = map.next_host++,
                       .offer = std::move(offer),
                       .first_worker = *first,
                       .is_trusted = options.trusts_all});
  return {};
}

// A newcomer has proven that it has its address, so the former host is gone and gives up its ranks.
// A name proves nothing, so a host without an address must be silent, and may still come back.
void retire_restarted_hosts(ClusterMap& map, HostId first_new, Reports& reports,
                            const Options& options) {
  for (Host& fresh : map.hosts) {
    if (fresh.id < first_new) continue;
    for (Host& old : map.hosts) {
      if (old.id >= first_new || old.id == map.leader || old.has_restarted || is_expelled(old) ||
          old.offer.address != fresh.offer.address)
        continue;
      if (fresh.offer.address.empty()) {
        const bool is_silent = old.presence == Presence::Lost ||
                               reports.has_been_silent(old.id, options.election_timeout);
        if (old.offer.name != fresh.offer.name || !is_silent) continue;
      } else {
        if (fresh.offer.workers <= old.offer.workers) fresh.first_worker = old.first_worker;
        old.offer.workers = 0;
        old.offer.checkpoint = {};
      }
      old.presence = Presence::Lost;
      old.has_restarted = true;
      reports.forget(old.id);
      break;
    }
  }
}

void change_token(ClusterMap& map, const Options& options) {
  constexpr std::size_t kTokenDigits = 32;
  map.token = sha256_hex(options.secret + map.token).substr(0, kTokenDigits);
}

void judge_hosts(ClusterMap& map, Reports& reports, const Options& options) {
  for (Host& host : map.hosts) {
    host.presence = presence_of(host, host.id == map.leader, reports, options);
    host.has_restarted &= host.presence == Presence::Lost;
    if (const HostReport* const report = reports.of(host.id)) {
      host.is_unfit |= report->is_unfit;
      host.is_disk_full = report->is_disk_full;
    }
  }
  std::erase_if(map.hosts, [&](const Host& host) {
    if (host.presence == Presence::Active || is_expelled(host)) return false;
    if (host.votes || host.id == map.leader) return false;
    // A lost host waits for the others, and may come back until it gives up.
    const Duration timeout = host.presence == Presence::Leaving
                                 ? options.election_timeout
                                 : std::max(options.minority_timeout, options.lost_after);
    return reports.has_been_silent(host.id, timeout) && !holds_a_shard(map, host.id);
  });
  reports.forget_all_but(map);
}

bool can_take_over(const Host& host) {
  return host.votes && host.presence == Presence::Active && !host.is_unfit &&
         !host.offer.address.empty();
}

const Host* successor_of(const ClusterMap& map, HostId id) {
  const auto found = std::ranges::find_if(
      map.hosts, [&](const Host& host) { return host.id != id && can_take_over(host); });
  return found == map.hosts.end() ? nullptr : &*found;
}

bool holds_a_shard(const ClusterMap& map, HostId host) {
  return std::ranges::find(map.shards, host) != map.shards.end();
}

std::string name_of(const ClusterMap& map, HostId id) {
  const Host* const host = map.find(id);
  if (host == nullptr) return cat("machine ", id);
  const Offer& offer = host->offer;
  return offer.address.empty() ? offer.name : cat(offer.name, " (", offer.address, ")");
}

void announce(const ClusterMap& before, const ClusterMap& map, const Parts& parts) {
  const HostId self = parts.self;
  Turn& turn = parts.turn;
  const auto name = [&](HostId id) { return id == self ? "this machine" : name_of(map, id); };
  // The owner watches the first host, or the leader. The others hear only what concerns them.
  const bool is_watched = self == kFirstHost || self == map.leader;
  for (const Host& host : map.hosts) {
    if (!is_watched || host.id == self) continue;
    const std::string news = news_of(before.find(host.id), host, self == map.leader);
    if (!news.empty()) turn.notify(name(host.id) + news);
  }
  if (map.leader != before.leader) turn.notify(name(map.leader) + " leads the run from now on");
  const std::optional<HostId> main = map.host_of(worker_node({map.main_worker}));
  const bool is_new = map.main_worker != before.main_worker || (main && !before.find(*main));
  if (parts.options.is_script && is_new && main && (is_watched || main == self)) {
    turn.notify(cat("worker ", map.main_worker, " on ", name(*main),
                    " is the main worker from now on: its script prints and saves",
                    map.find(*main)->is_trusted ? "" : ", and may decide the weights"));
  }
  if (!is_watched || !map.stopping || map.stopping == before.stopping) return;
  if (map.stopping->exit_code == ExitCode::Ok) return;
  const bool saves = map.stage != Stage::New;
  if (!saves && map.stopping->exit_code == ExitCode::Failed) return;  // The error follows at once.
  const bool is_ctrl_c = map.stopping->why == "Ctrl+C";
  turn.notify(cat("stopping: ", map.stopping->why, saves ? "; saving the model" : "",
                  saves && is_ctrl_c ? " (Ctrl+C once more: end at once, without it)" : ""));
}

}  // namespace paceline::cluster
