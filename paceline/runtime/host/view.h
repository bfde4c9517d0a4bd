#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>

#include "paceline/cluster/io.h"
#include "paceline/core/topic.h"
#include "paceline/monitoring/report/outdated.h"
#include "paceline/net/gateway.h"
#include "paceline/runtime/job.h"

namespace paceline::runtime {

// A View is what one host knows about the hosts of its run. Each thread has its own copy.
struct View {
  HostId self = 0;
  std::shared_ptr<const cluster::ClusterMap> map;
  std::optional<HostId> leader = {};             // Null while this host hears none.
  std::map<HostId, std::string> addresses = {};  // See Admission::addresses.
  std::optional<cluster::Outage> outage = {};    // See Agent::outage().
  std::optional<monitoring::Outdated> outdated =
      {};                             // Set while the last frame is not the present.
  std::optional<ExitCode> exit = {};  // How the run has ended.
  bool misses_script_end = false;     // The main script may yet fail on another host.
  std::string failure = {};           // Why the run, or a script of it, has failed.

  bool leads() const { return leader == self; }
  // Returns the address at which to dial `host`. It is empty if `host` only dials out.
  std::string address_of(HostId host) const;
  net::Routes routes() const;
  HostNames names() const;
  // A coordinator speaks of ranks, and the user thinks of machines. In a run of several hosts, this
  // turns "worker 1 is out" into "gpubox: worker 1 is out", if the topic names the worker.
  std::string with_machine(const std::string& text, core::Topic topic) const;
  // Adds to a coordinator's status what only the agents know: the hosts, and the run's exit.
  monitoring::Json with_hosts(monitoring::Json status) const;
  // Returns the status that people see: with the hosts, and marked if it is outdated.
  monitoring::Json complete(monitoring::Json status) const;
  // Describes the time without a leader or a majority. See monitoring::Outdated for the arguments.
  monitoring::Outdated describe_wait(double since, double age_seconds) const;
  monitoring::Json map_json() const;  // Without secrets.
};

}  // namespace paceline::runtime
