#include "tests/sim/host_checker.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::sim {

HostChecker::HostChecker(const World& world, const TestScenario& scenario, const Topology& topology)
    : world_(world), scenario_(scenario), topology_(topology), views_(scenario.sites()) {}

std::string HostChecker::see_map(Site site, const cluster::ClusterMap& committed) {
  View& view = views_[site];
  has_lost_main_ |= committed.main_worker != 0 || !committed.host_of(worker_node({0}));
  if (is_forked_ || view.stamp == committed.stamp) return {};
  const std::uint64_t version = committed.stamp.version;
  if (view.needs_majority && (!committed.needs_majority || version < view.stamp->version)) {
    return cat("invariant 11: ", key_of(site), " goes back to map ", version);
  }
  if (committed.stamp > newest_.stamp) {
    if (committed.generation > newest_.generation && on_generation)
      on_generation(newest_, topology_.site_of_key(committed.find(committed.leader)->offer.key));
    newest_ = committed;
  }
  const auto could_lead = [&](const cluster::Host& host) {
    return host.id != committed.leader && host.votes && !host.offer.address.empty() &&
           host.presence == cluster::Presence::Active;
  };
  has_no_successor_ |= committed.stopping &&
                       committed.stopping->exit_code == ExitCode::Terminated &&
                       std::ranges::none_of(committed.hosts, could_lead);
  view.stamp = committed.stamp;
  view.needs_majority = committed.needs_majority;
  if (!committed.needs_majority && scenario_.agent.both_go_on) return see_leader(site, committed);
  view.leads = view.is_alone = false;
  if (maps_.try_emplace(version, committed).first->second == committed) return {};
  return cat("invariant 11: two different maps are committed as version ", version);
}

std::string HostChecker::see_leader(Site site, const cluster::ClusterMap& committed) {
  const cluster::Host* const leader = committed.find(committed.leader);
  const bool leads = leader != nullptr && leader->offer.key == key_of(site);
  views_[site].is_alone = leads && std::ranges::any_of(committed.hosts, [](const auto& host) {
                            return host.votes && host.presence == cluster::Presence::Lost;
                          });
  if (std::exchange(views_[site].leads, leads) || !leads) return {};
  // The other one of two hosts may have gone on alone and grown, which this host cannot know.
  const cluster::Host* const self =
      maps_.empty() ? nullptr : maps_.begin()->second.find_key(key_of(site));
  if (self != nullptr && self->votes)
    return cat("invariant 11: ", key_of(site),
               " goes on alone, although it has agreed to a majority");
  is_forked_ = !maps_.empty() || std::ranges::count(views_, true, &View::leads) > 1;
  return {};
}

std::string HostChecker::see_start(Pid pid, const cluster::Spawn& spawn) {
  if (spawn.node == kCoordinator) terms_[pid] = spawn.coordinator.term;
  if (spawn.node.role != Role::Worker) return {};
  Script& script =
      scripts_.try_emplace({topology_.site_of(pid), spawn.local}, Script{spawn.node}).first->second;
  const Script before = std::exchange(script, {spawn.node, pid});
  if (before.node != spawn.node)
    return cat("invariant 11: ", to_string(before.node), " changes rank");
  if (!before.unfair_end || is_forked_) return {};
  return cat("invariant 11: ", to_string(spawn.node), " starts again, because ",
             *before.unfair_end);
}

void HostChecker::see_end(Pid pid, bool is_fault, const std::string& cause) {
  for (auto& [place, script] : scripts_) {
    if (script.pid == pid && !is_fault) script.unfair_end = cause;
  }
}

std::string HostChecker::see_send(Pid pid, const protocol::Message& message) {
  const bool commits = std::holds_alternative<protocol::Decide>(message) ||
                       std::holds_alternative<protocol::Assign>(message) ||
                       std::holds_alternative<protocol::Commit>(message);
  if (!commits || committer_ == pid || !terms_.contains(pid)) return {};
  if (is_forked_) return {};
  const std::optional<Pid> other = std::exchange(committer_, pid);
  if (!other || terms_[*other] < terms_[pid]) return {};
  return cat("invariant 11: coordinator ", terms_[pid], " on ", key_of(topology_.site_of(pid)),
             " commits after coordinator ", terms_[*other], " on ",
             key_of(topology_.site_of(*other)));
}

void HostChecker::see_trouble(Site site, Time until) {
  views_[site].troubled_until = std::max(views_[site].troubled_until, until);
}

void HostChecker::see_loss(Site site) {
  views_[site].leads = views_[site].is_alone;  // The other host has never seen that history.
  see_trouble(site, Time::max());
}

// A verdict on a host may need an election before it is committed.
bool HostChecker::is_healthy(Site site) const {
  const Time now = world_.now();
  const Time since = now - core::kLinkTimeout - 4 * scenario_.agent.election_timeout;
  return views_[site].troubled_until < since &&
         std::ranges::none_of(scenario_.host_cuts, [&](const HostCut& cut) {
           return (cut.from == site || cut.to == site) && cut.begin <= now && cut.end >= since;
         });
}

}  // namespace paceline::sim
