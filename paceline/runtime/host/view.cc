#include "paceline/runtime/host/view.h"

#include <algorithm>
#include <set>

#include "paceline/base/text.h"
#include "paceline/runtime/client/requests.h"

namespace paceline::runtime {
namespace {

using cluster::Presence;
using monitoring::Json;

const char* word_for(Presence presence) {
  switch (presence) {
    case Presence::Active:
      return "active";
    case Presence::Lost:
      return "lost";
    case Presence::Leaving:
      return "leaving";
    case Presence::Expelled:
      return "expelled";
  }
  return "";
}

Json hosts_json(const cluster::ClusterMap& map, std::optional<HostId> leader) {
  std::map<HostId, std::vector<std::size_t>> shards;
  for (std::size_t s = 0; s < map.shards.size(); ++s) shards[map.shards[s]].push_back(s);
  Json hosts = Json::array();
  for (const cluster::Host& host : map.hosts) {
    if (host.has_restarted) continue;  // A later entry stands for its machine.
    hosts.push_back({{"id", host.id},
                     {"name", host.offer.name},
                     {"address", monitoring::or_null(host.offer.address)},
                     {"presence", word_for(host.presence)},
                     {"votes", host.votes},
                     {"leader", host.id == leader},
                     {"first_worker", host.first_worker},
                     {"workers", host.offer.workers},
                     {"shards", shards[host.id]}});
  }
  return hosts;
}

}  // namespace

std::string View::address_of(HostId host) const {
  if (const auto found = addresses.find(host); found != addresses.end()) return found->second;
  const cluster::Host* const known = map->find(host);
  return known == nullptr ? "" : known->offer.address;
}

// An expelled host stays a peer until the map forgets it, so that it hears of its expulsion. None
// of the run's processes belongs to it.
net::Routes View::routes() const {
  net::Routes routes{.self = self,
                     .host_of = [map = map](NodeId node) { return map->host_of(node); },
                     .token = map->token,
                     .owner_key = map->owner_key};
  for (const cluster::Host& host : map->hosts) {
    routes.peers.push_back({host.id, host.offer.key, address_of(host.id)});
  }
  const cluster::Host* const own = map->find(self);
  std::vector<HostId>& links = routes.expected_links;
  for (std::uint32_t worker = 0; own != nullptr && worker < own->offer.workers; ++worker) {
    links.push_back(map->leader);
    if (map->engine == core::Engine::ParameterServer)
      links.insert(links.end(), map->shards.begin(), map->shards.end());
  }
  return routes;
}

// Machines that come from one image may have the same name.
HostNames View::names() const {
  HostNames names;
  std::set<std::string> taken;
  for (const cluster::Host& host : map->hosts) {
    const cluster::Offer& offer = host.offer;
    if (offer.workers == 0) continue;
    const std::string ip = ip_of(offer.address);
    const std::string name =
        host.has_restarted || taken.insert(offer.name).second
            ? offer.name
            : cat(offer.name, " (", ip.empty() ? cat("host ", host.id) : ip, ")");
    const std::size_t end = std::size_t{host.first_worker} + offer.workers;
    if (names.of_workers.size() < end) names.of_workers.resize(end);
    for (std::size_t rank = host.first_worker; rank < end; ++rank) names.of_workers[rank] = name;
  }
  return names;
}

std::string View::with_machine(const std::string& text, core::Topic topic) const {
  if (!topic.rank || map->hosts.size() == 1) return text;
  const std::vector<std::string> machines = names().of_workers;
  if (*topic.rank >= machines.size() || machines[*topic.rank].empty()) return text;
  return cat(machines[*topic.rank], ": ", text);
}

Json View::with_hosts(Json status) const {
  if (!status.is_object()) return status;
  status["hosts"] = hosts_json(*map, leader);
  status["exit"] = exit ? Json(to_string(*exit)) : Json();
  status["script_end_unknown"] = misses_script_end;
  status["failure"] = monitoring::or_null(failure);
  return status;
}

Json View::complete(Json status) const {
  status = with_hosts(std::move(status));
  if (!outdated || !status.is_object()) return status;
  monitoring::mark_as_outdated(status, *outdated);
  if (outdated->cause == monitoring::Outdated::Cause::Silence)
    return status;  // The map is current.
  for (Json& host : status["hosts"]) {
    const HostId id = monitoring::whole_number<HostId>(host, "id");
    if (id == self || host["presence"] != "active") continue;
    if (!outage) host["presence"] = "unknown";
    if (outage && std::ranges::binary_search(outage->silent, id)) host["presence"] = "silent";
  }
  return status;
}

monitoring::Outdated View::describe_wait(double since, double age_seconds) const {
  using Cause = monitoring::Outdated::Cause;
  if (!outage) {
    return {Cause::NoLeader, "the run has no leader with a majority now",
            "An election takes a few seconds", since, age_seconds};
  }
  monitoring::Outdated wait{Cause::NoMajority, outage->cause, outage->advice, since, age_seconds};
  const std::vector<std::string> machines = names().of_workers;
  for (const cluster::Host& host : map->hosts) {
    if (host.offer.workers > 0 && !std::ranges::binary_search(outage->silent, host.id))
      wait.reached.insert(machines[host.first_worker]);
  }
  return wait;
}

Json View::map_json() const {
  const bool is_lockstep = map->engine == core::Engine::Lockstep;
  return {{"term", map->stamp.term},
          {"version", map->stamp.version},
          {"self", self},
          {"leader", map->leader},
          {"needs_majority", map->needs_majority},
          {"coordinator", map->coordinator},
          {"generation", map->generation},
          {"engine", is_lockstep ? "lockstep" : "parameter_server"},
          {"main_worker", map->main_worker},
          {"has_ended", map->ended.has_value()},
          {"hosts", hosts_json(*map, map->leader)},
          {"shards", map->shards}};
}

}  // namespace paceline::runtime
