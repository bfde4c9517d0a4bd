#include "tests/sim/host_faults.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::sim {

void HostFaults::plan() {
  for (const HostCut& cut : scenario_.host_cuts) {
    world_.plan(cut.begin, [this, &cut] {
      children_.note(cut.from, cat("is cut from ", key_of(cut.to), " until ",
                                   fixed(to_seconds(cut.end), 3), " s"));
    });
  }
  for (const HostFault& fault : scenario_.host_faults) {
    world_.plan(world_.now() + fault.at, [this, &fault] { inject(fault); });
  }
}

// Returns true if the run must survive the loss of that host, whichever map prevails. It
// needs a majority, and a host in it that can lead and compute.
bool HostFaults::can_lose(Site site) const {
  const auto stays = [&](Site each) {
    return each != site && hosts_.runs(each) && !going_.contains(each);
  };
  const auto survives = [&](const cluster::ClusterMap& map, bool counts_newcomers) {
    int balance = 0;
    bool has_leader = false;
    for (const cluster::Host& host : map.hosts) {
      const bool is_new = host.is_trusted && host.presence == cluster::Presence::Active;
      if (!host.votes && !(counts_newcomers && is_new)) continue;
      const Site its = topology_.site_of_key(host.offer.key);
      balance += stays(its) ? 1 : -1;
      has_leader = has_leader || (host.votes && stays(its) && topology_.is_reachable(its));
    }
    // On the way from one voter to three, a map with two voters survives no loss.
    const auto voters = std::ranges::count_if(map.hosts, &cluster::Host::votes);
    if (map.needs_majority && voters < 3 && map.hosts.size() >= 3) return false;
    const bool is_pair = balance == 0 && map.hosts.size() == 2 && scenario_.sites() == 2;
    return has_leader && (balance > 0 || (is_pair && (scenario_.agent.both_go_on || site != 0)));
  };
  for (Site each = 0; each < scenario_.sites(); ++each) {
    if (!hosts_.runs(each)) continue;
    for (const cluster::ClusterMap* it : {&hosts_.map(each), &hosts_.agent_at(each).latest_map()}) {
      if (!survives(*it, false) || !survives(*it, true)) return false;
    }
  }
  return true;
}

// A host that leaves hands over its vote. It cannot do that while a fault keeps the others away.
void HostFaults::see_exit(Site site) {
  const bool has_no_leader = !hosts_.agent_at(site).leader(world_.now());
  for (Site other = 0; other < scenario_.sites() && going_.contains(site) && has_no_leader;
       ++other) {
    if (other != site && hosts_.runs(other) && !checker_.is_healthy(other) && !can_lose(site))
      checker_.see_lost_majority();
  }
  checker_.see_loss(site);
}

// A machine joins as a new host, which takes a majority. So the reboot waits a while until the run
// can lose the host.
void HostFaults::reboot(const HostFault& fault, Site machine) {
  constexpr Duration kTryAgain = std::chrono::milliseconds(500);
  if (hosts_.end()) return;
  for (Site site = 0; site < scenario_.sites(); ++site) {
    if (hosts_.first_site_of(site) != hosts_.first_site_of(machine) || !hosts_.runs(site) ||
        !can_lose(site))
      continue;
    children_.note(site, cat("reboots for ", fixed(to_seconds(fault.length), 3), " s"));
    going_.insert(site);
    checker_.see_loss(site);
    on_reboot(site, fault.length);
    hosts_.switch_off(site);
    return world_.plan(world_.now() + fault.length, [this, site] { hosts_.reboot(site); });
  }
  if (world_.now() < fault.at + fault.length)
    world_.plan(world_.now() + kTryAgain, [this, &fault] { inject(fault); });
}

void HostFaults::inject(const HostFault& fault) {
  using enum HostFault::Kind;
  const Site site = fault.site.value_or(hosts_.leader().value_or(0));
  if (fault.kind == Reboot) return reboot(fault, site);
  if (hosts_.end() || !hosts_.runs(site)) return;
  const auto ignore = [](const cluster::Reply&) {};
  if (fault.kind == Save) return hosts_.ask({}, core::SaveNow{}, ignore);
  if (fault.kind == Pause) {
    children_.note(site, cat("is paused for ", fixed(to_seconds(fault.length), 3), " s"));
    checker_.see_trouble(site, world_.now() + fault.length);
    return hosts_.freeze(site, fault.length);
  }
  const bool stops_the_run = fault.kind == Leave && site == 0 && !scenario_.agent.is_scheduled;
  if (stops_the_run) return;
  if (!can_lose(site)) {
    if (!fault.is_ruthless) return;
    checker_.see_lost_majority();
  }
  children_.note(site, fault.kind == Leave    ? "is told to leave"
                       : fault.kind == Remove ? "is to be removed"
                                              : "is switched off");
  going_.insert(site);
  if (fault.kind == Leave) return hosts_.signal(site, ExitCode::Terminated, "SIGTERM");
  checker_.see_trouble(site, Time::max());
  if (fault.kind == Remove) return hosts_.ask({}, cluster::Remove{key_of(site)}, ignore);
  checker_.see_loss(site);
  hosts_.switch_off(site);
}

}  // namespace paceline::sim
