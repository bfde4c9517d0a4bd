#include "paceline/experiments/cluster_spec.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/text.h"

namespace paceline::experiments {
namespace {

constexpr std::size_t kMaxPreemptions = 1'000'000;  // For all workers together.
constexpr std::size_t kUsualPreemptions = 1000;  // Limit for one worker in a run of unknown length.
constexpr double kLongestRun = 1e7;              // Seconds.

std::vector<PresenceSpec> draw_presence(const PreemptionSpec& preempted,
                                        std::size_t max_preemptions, double until, Rng rng) {
  std::vector<PresenceSpec> presence{{}};
  const auto draw = [&](double mean) { return std::max(1e-3, -mean * std::log(1 - rng.unit())); };
  for (std::size_t i = 0; i < max_preemptions && presence.back().joins < until; ++i) {
    PresenceSpec& stay = presence.back();
    const double leaves = stay.joins + draw(preempted.every);
    stay.leaves = leaves;
    stay.dies = preempted.dies;
    presence.push_back({.joins = leaves + draw(preempted.lasts)});
  }
  return presence;
}

void put_presence(const std::vector<PresenceSpec>& presence, NodeId node, sim::Scenario& scenario) {
  for (std::size_t i = 0; i < presence.size(); ++i) {
    const PresenceSpec& stay = presence[i];
    if (!stay.leaves) return;
    sim::Departure departure{node, from_seconds(*stay.leaves), stay.dies};
    if (i + 1 < presence.size()) {
      departure.restart_after = from_seconds(presence[i + 1].joins - *stay.leaves);
    }
    scenario.departures.push_back(departure);
  }
}

}  // namespace

ClusterSpec equal_cluster(std::uint32_t workers) {
  return {.name = cat("equal ", workers),
          .doc = "Equal workers, 5% jitter.",
          .workers = std::vector<WorkerSpec>(
              workers, {.speed = {.step = std::chrono::seconds(1), .jitter = 0.05}})};
}

Time put(const ClusterSpec& cluster, sim::Scenario& scenario) {
  scenario.run.workers = static_cast<std::uint32_t>(cluster.workers.size());
  scenario.run.servers = cluster.servers;
  scenario.network = {.latency = cluster.network.latency,
                      .bytes_per_second = cluster.network.bytes_per_second,
                      .upload = cluster.network.upload,
                      .uneven = cluster.network.uneven};
  scenario.servers_at_first = cluster.servers_at_first;
  scenario.service_time = from_seconds(cluster.service_time);
  scenario.speeds.clear();
  const std::size_t share = kMaxPreemptions / cluster.workers.size();
  const std::size_t max_preemptions = scenario.stop_at ? share : std::min(share, kUsualPreemptions);
  // A run waits for its workers before stop_at begins to count.
  const double until =
      scenario.stop_at ? to_seconds(*scenario.stop_at + kStartTimeout) : kLongestRun;
  Time known_until = Time::max();
  bool is_late = false;
  for (std::uint32_t w = 0; w < cluster.workers.size(); ++w) {
    const WorkerSpec& worker = cluster.workers[w];
    const NodeId node{Role::Worker, w};
    scenario.speeds.push_back(worker.speed);
    is_late = is_late || worker.presence.front().joins > 0;
    if (worker.link) {
      scenario.links.resize(cluster.workers.size());
      scenario.links[w] = worker.link;
    }
    if (!worker.preempted) {
      put_presence(worker.presence, node, scenario);
      continue;
    }
    const std::string& group = worker.preempted->group;
    const Rng rng = group.empty() ? Rng(scenario.seed).stream("preempted", w)
                                  : Rng(scenario.seed).stream(cat("preempted ", group));
    const auto drawn = draw_presence(*worker.preempted, max_preemptions, until, rng);
    put_presence(drawn, node, scenario);
    if (drawn.back().joins < until) {
      known_until = std::min(known_until, from_seconds(drawn.back().joins));
    }
  }
  if (!is_late) return known_until;
  for (const WorkerSpec& worker : cluster.workers) {
    scenario.start_at.push_back(from_seconds(worker.presence.front().joins));
  }
  return known_until;
}

}  // namespace paceline::experiments
