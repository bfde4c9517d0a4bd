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

// A ClusterSpec says how fast each worker computes, which links it has, and when it comes and goes.
namespace paceline::lab {

// A worker's LinkSpec applies to its links to every server and to the coordinator.
struct LinkSpec {
  double latency = 0;               // The unit is seconds, one way.
  std::optional<double> bandwidth;  // It bounds each direction, in bytes a second.
  std::optional<double> upload;     // If it is set, it bounds what the worker sends.
  double uneven = 1.6;              // TCP shares a link this unevenly (sim::LinkOptions).
};

// The worker is there from `joins` on; it may go and come back.
struct PresenceSpec {
  double joins = 0;
  std::optional<double> leaves;  // Without it, the worker stays.
  bool dies = false;             // The worker is killed instead of stopped.
};

// The worker is preempted again and again. The times are exponential with these means.
struct PreemptionSpec {
  double every = 0;  // It stays for this many seconds.
  double lasts = 0;  // It is away for this many seconds.
  bool dies = false;
  std::string group;  // Workers with the same group are preempted together.
};

struct WorkerSpec {
  sim::Speed speed;
  std::optional<LinkSpec> link;  // The default is ClusterSpec::network.
  std::vector<PresenceSpec> presence = {
      {}};  // There is at least one. They are in order and do not overlap.
  std::optional<PreemptionSpec>
      preempted;  // It replaces `presence` with times drawn from the seed.
};

struct ClusterSpec {
  std::string name;
  std::string doc;  // This is one sentence, or empty.
  std::uint32_t servers = 2;
  double service_time = 0;               // A server needs this many seconds for each push.
  std::uint64_t parameters = 1'000'000;  // The model's size decides how many bytes travel.
  LinkSpec network;
  // The servers are on the first worker's machine, as `paceline run --open` has them, and share its
  // link. Else each has a machine of its own.
  bool servers_at_first = false;
  std::vector<WorkerSpec> workers;  // There is at least one.
};

inline constexpr std::uint32_t kMaxWorkers = 1'000'000;
// After this time a run starts without its missing workers, as with cluster.start_timeout.
inline constexpr Duration kPatience = std::chrono::seconds(600);

// Returns the built-in clusters. docs/reference/cluster-file.md describes them and names their
// sources.
std::span<const ClusterSpec> profiles();

// Makes equal workers whose steps take one second, with 5 % jitter.
ClusterSpec equal_cluster(std::uint32_t workers);

// Parses a cluster file (docs/reference/cluster-file.md) named `where`. An error names the line and
// the field, as in "my.json:7" and "workers[1].step".
Result<ClusterSpec> parse_cluster(std::string_view json, const std::string& where);

// Makes a cluster from a run's decisions.jsonl. Each worker repeats its recorded step times, and
// comes and goes as it did. A worker without any push is left out.
Result<ClusterSpec> cluster_of_run(std::istream& decisions, const std::string& where);

// Copies the cluster into a scenario, whose seed and stop_at must be set. Only a limited number of
// preemptions is drawn, so it returns the time up to which the scenario is complete.
Time put(const ClusterSpec& cluster, sim::Scenario& scenario);

}  // namespace paceline::lab
