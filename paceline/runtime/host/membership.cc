#include "paceline/runtime/host/membership.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/agent.h"
#include "paceline/os/machine.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/host/port.h"
#include "paceline/runtime/host/request_handler.h"

namespace paceline::runtime {
namespace {

// The host has two pipes to each process, and its gateway has three descriptors for each link to
// another host. How many hosts will join is unknown, so it takes what it can get.
Status allow_open_files(const store::RunSpec::Cluster& cluster) {
  constexpr std::uint64_t kOthers = 64;  // For libraries, data, logs and the dashboard's clients.
  constexpr std::uint64_t kPlenty = 1U << 16U;
  const std::uint64_t servers = std::max(cluster.servers, cluster.server_hosts);
  const std::uint64_t needed = kOthers + 2 * (2 + servers + cluster.workers);
  const std::uint64_t limit = os::raise_file_limit(std::max(needed, kPlenty));
  if (limit >= needed) return {};
  return fail(Code::Refused,
              cat("a run of ", cluster.workers, " workers needs ", needed,
                  " open files in a process, and the limit is ", limit),
              cat("raise the limit with `ulimit -n ", needed, "`, or set cluster.workers lower"),
              "ulimit -n");
}

// The map has the most likely address of the first host. A host that has joined through another one
// keeps using that (Admission::addresses).
Result<cluster::Offer> first_offer(const HostOptions& options, const Port& port) {
  Result<std::string> address = port.addresses().front();
  if (!options.run.advertise.empty())
    address = advertised_address(options.run.advertise, port_of(port.address()));
  if (!address) return fail(address.error());
  return cluster::Offer{.name = machine_name(),
                        .key = port.identity().fingerprint(),
                        .address = std::move(*address),
                        .workers = options.config.cluster.workers,
                        .memory_bytes = os::free_memory()};
}

Result<Membership> found_run(const HostOptions& options) {
  const NewRun& run = options.run;
  // A closed run trains even on a machine without a loopback.
  auto port = Port::open(
      run.listen.empty() ? std::vector<std::string>{"127.0.0.1:0", ""} : std::vector{run.listen},
      from_seconds(options.config.cluster.lost_after));
  if (!port) return fail(port.error());
  const auto offer = first_offer(options, **port);
  if (!offer) return fail(offer.error());
  const auto token = run.token.empty() ? draw_token() : run.token;
  if (!token) return fail(token.error());
  const auto owner = net::Identity::draw();
  if (!owner) return fail(owner.error());
  Admission admission{.run = options.folder.name(),
                      .config = store::to_toml(options.config),
                      .job_id = cat("run-", draw_process_id()),
                      .map = cluster::first_map(store::agent_options(options.config), *offer,
                                                *token, owner->fingerprint()),
                      .self = cluster::kFirstHost,
                      .script_sha256 = run.script_sha256,
                      .port = std::move(*port)};
  if (const Status drawn = os::draw_random(admission.secret); !drawn) return fail(drawn.error());
  return Membership{std::move(admission), *owner, options.config.cluster.workers,
                    !run.listen.empty(), !options.config.run.resume.empty()};
}

}  // namespace

Result<Membership> membership_of(const HostOptions& options) {
  if (const Status allowed = allow_open_files(options.config.cluster); !allowed)
    return fail(allowed.error());
  if (!options.admission) return found_run(options);
  const auto first = store::parse_run_spec(options.admission->config, "the run's configuration");
  if (!first) return fail(first.error());
  return Membership{.admission = *options.admission,
                    .size = first->cluster.workers,
                    .is_resumed = !first->run.resume.empty()};
}

}  // namespace paceline::runtime
