#pragma once

#include <cstdint>
#include <istream>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/sim/scenario.h"

// Clusters as data: who computes how fast, over which links, and when who comes and goes.
namespace paceline::lab {

// A link's figures; those of a worker are of its links to every server and the coordinator.
struct LinkSpec {
  double latency = 0;               // seconds, one way
  std::optional<double> bandwidth;  // bytes a second, each direction; null: no bound
  std::optional<double> upload;     // the same of what is sent; null: as bandwidth
  double uneven = 1.6;              // how badly transfers share it: LinkOptions. So TCP does
};

// The worker is there from `joins` on; it may go and come back.
struct PresenceSpec {
  double joins = 0;
  std::optional<double> leaves;  // null: it stays
  bool dies = false;             // it leaves as by kill -9, without a word
};

// It is taken away again and again, and comes back: exponential times with these means.
struct PreemptionSpec {
  double every = 0;  // seconds that it stays
  double lasts = 0;  // seconds that it is away
  bool dies = false;
  std::string group;  // of workers that are taken away together; empty: this one alone
};

struct WorkerSpec {
  sim::Speed speed;
  std::optional<LinkSpec> link;               // null: the network's
  std::vector<PresenceSpec> presence = {{}};  // in order, not overlapping; at least one
  std::optional<PreemptionSpec> preempted;    // drawn by seed, in place of `presence`
};

struct ClusterSpec {
  std::string name;
  std::string doc;  // one sentence; may be empty
  std::uint32_t servers = 2;
  double service_time = 0;               // seconds a server needs for a push, one after the other
  std::uint64_t parameters = 1'000'000;  // floats of the model, for the bytes on the wire
  LinkSpec network;
  // The servers are on the first worker's machine, as `paceline run --open` has them, and share its
  // link. Else each has a machine of its own.
  bool servers_at_first = false;
  std::vector<WorkerSpec> workers;  // at least one
};

inline constexpr std::uint32_t kMaxWorkers = 1'000'000;
// Then a run starts without those who are missing: cluster.start_timeout of a configuration.
inline constexpr Duration kPatience = std::chrono::seconds(600);

// The ready ones. docs/reference/cluster-file.md says what they are, and where their figures are
// from.
std::span<const ClusterSpec> profiles();

// `workers` equal ones, 5 % jitter, steps of one second.
ClusterSpec equal_cluster(std::uint32_t workers);

// A cluster file (docs/reference/cluster-file.md). Errors name line and field: "my.json:7",
// "workers[1].step". where: the file's name, for errors.
Result<ClusterSpec> parse_cluster(std::string_view json, const std::string& where);

// A run of Paceline, from its decisions.jsonl: each worker's times from release to push, over and
// over, and when it came and went. A worker without any push is left out.
Result<ClusterSpec> cluster_of_run(std::istream& decisions, const std::string& where);

// Speeds, links, servers, comings and goings of the scenario become those of the cluster. Its seed
// and stop_at must be there: preemptions follow from them. Only so many preemptions are drawn, so
// it returns the time up to which the scenario is right.
Time put(const ClusterSpec& cluster, sim::Scenario& scenario);

}  // namespace paceline::lab
