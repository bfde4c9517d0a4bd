#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/sim/hosts.h"

// This file plays the people who join hosts and send requests, and the accidents that hit hosts.
namespace paceline::sim {
namespace {

constexpr Duration kAskAgain = std::chrono::seconds(1);

}  // namespace

core::agent::Offer Hosts::offer_of(Site site) const {
  const HostSpec alone{.workers = scenario_.run.workers};
  const HostSpec& plan = scenario_.hosts.empty() ? alone : scenario_.hosts[site];
  const LinkOptions link = plan.link.value_or(LinkOptions{});
  const auto rate = static_cast<double>(link.upload > 0 ? link.upload : link.bytes_per_second);
  return {.name = key_of(site),
          .key = key_of(site),
          .address = topology_.is_reachable(site) ? key_of(site) : "",
          .workers = plan.workers,
          .bytes_per_second = static_cast<std::uint64_t>(rate / scenario_.payload_scale)};
}

// Two hosts may both believe that they lead. The one with the later term counts.
std::optional<Site> Hosts::leader() const {
  std::optional<Site> found;
  for (Site site = 0; site < sites_.size(); ++site) {
    if (!runs(site) || topology_.site_of_host(site, map(site).leader) != site) continue;
    if (!found || map(site).stamp > map(*found).stamp) found = site;
  }
  return found;
}

// The request goes to the leader, or at times to any host. A cut may lose it or its answer.
void Hosts::ask(std::optional<Site> from, core::agent::Request request, Answer answer) {
  const auto any = static_cast<Site>(rng_.below(sites_.size()));
  const Site to = scenario_.agent_faults.of > 0 && rng_.chance(1, 8) ? any : leader().value_or(any);
  if (!runs(to) || !topology_.is_reachable(to) || !topology_.is_open(from.value_or(to), to)) return;
  asked_[++questions_] = [=, this](const core::agent::Reply& reply) {
    if (reply.error) children_.note(to, cat("refuses a request: ", reply.error->what));
    if (topology_.is_open(to, from.value_or(to))) answer(reply);
  };
  post(to, world_.now(), core::agent::Asked{questions_, std::move(request)});
}

void Hosts::join(Site site) {
  if (sites_[site].agent || end_ || !is_running()) return;
  world_.plan(world_.now() + kAskAgain, [this, site] { join(site); });
  const core::agent::Admit admit{offer_of(site), map(leader().value_or(0)).token};
  ask(site, admit, [this, site](const core::agent::Reply& reply) {
    if (!reply.map) return;
    world_.plan(world_.now() + scenario_.network.latency, [this, site, map = reply.map] {
      const core::agent::Host* const self = map->find_key(key_of(site));
      if (self == nullptr) return children_.fail("a host is admitted with a map that lacks it");
      if (!sites_[site].agent) start(site, self->id, *map);
    });
  });
}

// Returns true if the run promises to survive the loss of that host, whichever map prevails. It
// needs a majority, and a host in it that can lead and compute.
bool Hosts::can_lose(Site site) const {
  const auto stays = [&](Site each) {
    return each != site && runs(each) && !sites_[each].is_going;
  };
  const auto survives = [&](const core::agent::ClusterMap& map, bool counts_newcomers) {
    int balance = 0;
    bool has_leader = false;
    for (const core::agent::Host& host : map.hosts) {
      const bool is_new = host.is_trusted && host.presence == core::agent::Presence::Active;
      if (!host.votes && !(counts_newcomers && is_new)) continue;
      const Site its = topology_.site_of_key(host.offer.key);
      balance += stays(its) ? 1 : -1;
      has_leader = has_leader || (host.votes && stays(its) && topology_.is_reachable(its));
    }
    // On the way from one voter to three, a map with two voters survives no loss.
    const auto voters = std::ranges::count_if(map.hosts, &core::agent::Host::votes);
    if (map.needs_majority && voters < 3 && map.hosts.size() >= 3) return false;
    const bool is_pair = balance == 0 && map.hosts.size() == 2 && sites_.size() == 2;
    return has_leader && (balance > 0 || (is_pair && (options_.both_go_on || site != 0)));
  };
  for (Site each = 0; each < sites_.size(); ++each) {
    if (!runs(each)) continue;
    for (const core::agent::ClusterMap* it : {&map(each), &sites_[each].agent->latest_map()}) {
      if (!survives(*it, false) || !survives(*it, true)) return false;
    }
  }
  return true;
}

// A host that leaves hands over its vote. It cannot do that while a fault keeps the others away.
void Hosts::see_exit(Site site) {
  const bool has_no_leader = !sites_[site].agent->leader(world_.now());
  for (Site other = 0; other < sites_.size() && sites_[site].is_going && has_no_leader; ++other) {
    if (other != site && runs(other) && !checker_.is_healthy(other) && !can_lose(site))
      checker_.see_lost_majority();
  }
  sites_[site].is_gone = true;
  checker_.see_loss(site);
}

void Hosts::inject(const HostFault& fault) {
  using enum HostFault::Kind;
  const Site site = fault.site.value_or(leader().value_or(0));
  if (end_ || !runs(site)) return;
  const auto ignore = [](const core::agent::Reply&) {};
  if (fault.kind == Save) return ask({}, core::SaveNow{}, ignore);
  Place& place = sites_[site];
  if (fault.kind == Pause) {
    children_.note(site, cat("is paused for ", fixed(to_seconds(fault.length), 3), " s"));
    place.frozen_until = std::max(place.frozen_until, world_.now() + fault.length);
    checker_.see_trouble(site, place.frozen_until);
    for (const auto& [child, pid] : place.children) children_.pause(pid, fault.length);
    return;
  }
  if (fault.kind == Leave && site == 0) return;  // That would stop the run.
  if (!can_lose(site)) {
    if (!fault.is_ruthless) return;
    checker_.see_lost_majority();
  }
  children_.note(site, fault.kind == Leave    ? "is told to leave"
                       : fault.kind == Remove ? "is to be removed"
                                              : "is switched off");
  place.is_going = true;
  if (fault.kind == Leave) return signal(site, ExitCode::Terminated, "SIGTERM");
  checker_.see_trouble(site, Time::max());
  if (fault.kind == Remove) return ask({}, core::agent::Remove{key_of(site)}, ignore);
  place.is_gone = true;
  checker_.see_loss(site);
  topology_.switch_off(site);
  kill_children(site, "its host is switched off");
  if (!is_running()) end_ = {{ExitCode::Failed, "the last host is switched off"}, site};
}

}  // namespace paceline::sim
