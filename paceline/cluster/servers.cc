#include "paceline/cluster/servers.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/cluster/placement.h"

namespace paceline::cluster {

void Servers::match(const ClusterMap& map) {
  dismiss_unwanted(map);
  // A correct leader never exceeds this limit. It keeps a malicious leader from starting any number
  // of processes here.
  const bool averages = parts_.options.engine == core::Engine::Lockstep;
  const std::uint32_t limit = averages ? 1 : wanted_shards(parts_.options);
  if (std::ranges::count(map.shards, parts_.self) > limit) return;
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    const NodeId node = server_node(index);
    if (map.host_of(node) != parts_.self) continue;
    averages ? keep_aggregator(map, node) : keep_server(map, node);
  }
}

void Servers::dismiss_unwanted(const ClusterMap& map) {
  const auto is_wanted = [&](NodeId node, std::uint64_t generation) {
    return map.host_of(node) == parts_.self && generation == map.generation;
  };
  std::erase_if(servers_,
                [&](const auto& each) { return !is_wanted(each.first, each.second.generation); });
  std::erase_if(aggregators_,
                [&](const auto& each) { return !is_wanted(each.first, map.generation); });
  for (const NodeId node : parts_.children.nodes()) {
    if (node.role == Role::Server && !is_wanted(node, parts_.children.find(node)->generation))
      parts_.children.dismiss(node);
  }
}

void Servers::keep_server(const ClusterMap& map, NodeId node) {
  if (!servers_.contains(node)) {
    if (!parts_.children.is_free(node)) return;
    servers_[node] = {.index = node.index, .generation = map.generation};
    parts_.children.spawn({.node = node, .generation = map.generation});
  }
  ServerReport& report = servers_.at(node);
  const Child* const child = parts_.children.find(node);
  if (child == nullptr || !child->ended || report.death) return;
  report.death = death_of(*child->ended);
  report.has_given_up = child->stop.has_value();
  if (child->has_ended_well()) return;
  is_unfit_ |= !deaths_.after_death(parts_.turn.now, child->ended->signal);
}

void Servers::keep_aggregator(const ClusterMap& map, NodeId node) {
  auto& [restarts, due] =
      aggregators_.try_emplace(node, Aggregator{Restarts(parts_.options.restarts)}).first->second;
  if (const Child* const child = parts_.children.find(node); child != nullptr && child->ended) {
    due.reset();
    if (!child->has_ended_well() && !map.stopping) {
      due = restarts.after_death(parts_.turn.now, child->ended->signal);
      is_unfit_ |= !due;
      parts_.turn.notify(
          cat(to_string(node), " is lost: ", child->ended->cause, due ? "; restarting it" : ""),
          core::topic_of(core::Topic::Kind::Lost, node));
    }
    parts_.children.dismiss(node);
  }
  if (due && parts_.children.is_free(node) && parts_.turn.has_come(*due))
    parts_.children.spawn({.node = node, .generation = map.generation});
}

void Servers::add_to(HostReport& report) const {
  for (const auto& [node, server] : servers_) report.servers.push_back(server);
  report.is_unfit = is_unfit_;
}

void Servers::start_anew(const ClusterMap& map) {
  for (const NodeId node : parts_.children.nodes()) {
    if (node.role == Role::Server) parts_.children.dismiss(node);
  }
  aggregators_.clear();
  servers_.clear();
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    if (map.engine != core::Engine::ParameterServer || map.shards[index] != parts_.self) continue;
    servers_[server_node(index)] = {.index = index,
                                    .generation = map.generation,
                                    .death = Death{0, kSigKill, "its machine has trained alone"}};
  }
}

}  // namespace paceline::cluster
