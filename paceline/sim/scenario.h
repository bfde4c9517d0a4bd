#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/cluster/agent.h"
#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/sim/speed.h"

namespace paceline::sim {

// Something happens `of` times in `in`. Integers make a seed mean the same run on every machine.
struct Ratio {
  std::uint64_t of = 0;
  std::uint64_t in = 1;
};

struct NetworkOptions {
  Duration latency = std::chrono::microseconds(200);  // One way.
  Duration jitter{};                                  // Largest extra delay, drawn uniformly.
  std::uint64_t bytes_per_second = 0;  // As in LinkOptions, like the next two fields.
  std::uint64_t upload = 0;
  double uneven = 0;
  // Faults of single messages. A TCP link has none of them while it is up, but a link that breaks
  // has the same effects.
  Ratio loss;
  Ratio duplication;
  Ratio reordering;  // The message is up to `reordering_delay` late.
  Duration reordering_delay = std::chrono::milliseconds(50);
};

// Overrides of the NetworkOptions for all links of one worker.
struct LinkOptions {
  Duration latency{};                  // One way.
  std::uint64_t bytes_per_second = 0;  // Limit for each direction. 0: none.
  std::uint64_t upload = 0;            // Limit for what the worker sends, unless 0.
  // Transfers that share a link have weights between exp(-uneven) and exp(uneven).
  double uneven = 0;
  SlowPhase slow = {};  // For the payloads that leave in that time.
};

// A cut holds back all messages from `from` to `to`. The link breaks if they wait for
// core::kLinkTimeout.
struct Cut {
  NodeId from;
  NodeId to;
  bool both_ways = true;
  Time begin{};
  Time end{};
};

// A worker says goodbye, or dies as by SIGKILL.
struct Departure {
  NodeId node;
  Time at{};
  bool dies = false;
  std::optional<Duration> restart_after = {};
};

// A Site is a host's index in Scenario::hosts. The run gives the host its id and its ranks when it
// joins.
using Site = std::uint32_t;

struct HostSpec {
  std::uint32_t workers = 1;
  bool is_reachable = true;  // Otherwise it only dials out. The first host is always reachable.
  Time joins{};
  std::optional<LinkOptions> link = {};  // Shared by its processes. Without it `network` applies.
  // A reboot gives a machine a new agent, and so a new site. Such a site names the machine's first
  // one, and joins only after Hosts::reboot().
  std::optional<Site> reboot_of = {};
  std::vector<std::uint32_t> partitions = {};  // Those of Scenario::partition_sizes that it holds.
};

// No packet gets from one host to the other one. The opposite direction needs its own cut.
struct HostCut {
  Site from = 0;
  Site to = 0;
  Time begin{};
  Time end{};
};

// The nth message of that type (protocol::type_of), counted from 0, is lost on its way.
struct Lose {
  std::uint32_t type = 0;
  std::uint64_t nth = 0;
};

// A simulated run depends on its scenario alone.
struct Scenario {
  std::uint64_t seed = 1;  // For the network and the workers' speeds.
  std::string policy = "bsp";
  parameter_server::CoordinatorOptions run;
  std::uint64_t parameter_count = 24;
  std::uint64_t dataset_size = 1000;
  // Samples in each partition of the data, in a run with `hosts`. Empty means one partition.
  std::vector<std::uint64_t> partition_sizes;

  std::vector<Speed> speeds;  // The last speed counts for all further workers.
  Duration step_floor{};
  Duration evaluation = std::chrono::milliseconds(100);
  Duration retry = std::chrono::seconds(1);
  Duration give_up = std::chrono::seconds(30);
  Duration start_within{};  // Latest random start time of a process.
  // Start time of each worker, or 0 without an entry. Training waits only for the earliest ones,
  // unless run.start_workers is set.
  std::vector<Duration> start_at;

  // The hosts, which have `run.workers` workers in all. If empty, the run has one host.
  std::vector<HostSpec> hosts;
  std::vector<HostCut> host_cuts;
  Ratio agent_faults;  // Share of the agents' messages that are lost, repeated or late.
  // The simulators add what follows from the other fields.
  cluster::Options agent{.restarts = 1000};

  NetworkOptions network;
  std::vector<std::optional<LinkOptions>> links;  // A worker without an entry uses `network`.
  // The coordinator, the servers and worker 0 share one machine and its link.
  bool servers_at_first = false;
  Duration service_time{};  // Time that a server takes for each push.
  // Time that a server takes for each update, and a worker for each prediction of its weights. If
  // it is set, a server does nothing else during an update, or during the service of a push.
  Duration update_time{};
  // Factor on the size of each payload, as if the model were larger.
  double payload_scale = 1;
  std::vector<Cut> cuts;
  std::vector<Departure> departures;
  std::vector<Lose> losses;
  Time calm_from = std::chrono::hours(24);  // End of the message faults.
  bool reports_deaths = true;  // The coordinator is told when a worker on a timetable ends.
  Ratio torn;  // Share of the checkpoints that are damaged, unknown to their writer.

  Time limit = std::chrono::hours(24);
  std::optional<Time> stop_at;  // Time from the first release until the run is cut.

  std::size_t sites() const { return std::max<std::size_t>(hosts.size(), 1); }
};

}  // namespace paceline::sim
