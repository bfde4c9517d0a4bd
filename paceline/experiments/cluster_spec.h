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
namespace paceline::experiments {

// The worker is there from `joins` on; it may go and come back.
struct PresenceSpec {
  double joins = 0;
  std::optional<double> leaves;  // Without it, the worker stays.
  bool dies = false;             // The worker is killed instead of stopped.
};

// The worker is preempted again and again. The times are exponential with these means.
struct PreemptionSpec {
  double every = 0;  // Seconds for which the worker stays.
  double lasts = 0;  // Seconds for which the worker is away.
  bool dies = false;
  std::string group;  // Workers with the same group are preempted together.
};

struct WorkerSpec {
  sim::Speed speed;
  // Its links to every server and to the coordinator.
  std::optional<sim::LinkOptions> link;       // The default is ClusterSpec::network.
  std::vector<PresenceSpec> presence = {{}};  // At least one, in order, without overlap.
  std::optional<PreemptionSpec> preempted;    // Replaces `presence` with times drawn from the seed.
};

struct ClusterSpec {
  std::string name;
  std::string doc;  // One sentence, or empty.
  std::uint32_t servers = 2;
  double service_time = 0;                     // Seconds that a server needs for each push.
  std::uint64_t parameters = 1'000'000;        // The model's size decides how many bytes are sent.
  sim::LinkOptions network = {.uneven = 1.6};  // TCP shares a link unevenly.
  // The servers are on the first worker's machine, as `paceline run --open` has them, and share its
  // link. Else each has a machine of its own.
  bool servers_at_first = false;
  std::vector<WorkerSpec> workers;  // At least one.
};

inline constexpr std::uint32_t kMaxWorkers = 1'000'000;
// Time after which a run starts without its missing workers, as with cluster.start_timeout.
inline constexpr Duration kStartTimeout = std::chrono::seconds(600);

// Returns the built-in clusters. docs/reference/cluster-file.md describes them and names their
// sources.
std::span<const ClusterSpec> profiles();

// Makes equal workers whose steps take one second, with 5% jitter.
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

}  // namespace paceline::experiments
