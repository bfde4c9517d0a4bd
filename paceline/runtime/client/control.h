#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <stop_token>
#include <string>

#include "paceline/base/result.h"
#include "paceline/cluster/cluster_map.h"
#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/net/gateway.h"
#include "paceline/protocol/handshake.h"
#include "paceline/runtime/client/requests.h"
#include "paceline/store/run_folder.h"

// Commands and new hosts reach a run with these functions. Any host of the run may be asked,
// because they follow its redirect to the leader. They wait for the answer, and return these
// errors:
//
//   NotFound          nobody listens at the address
//   Unavailable       nobody answers, or the run has no leader now; trying again may help
//   Refused           the run does not know the token or the key
//   InvalidArgument   the run has said no, and says why
namespace paceline::runtime {

// The user may name a machine in this variable. `--on` sets it to the name from its command line.
inline constexpr const char* kNameVariable = "PACELINE_NAME";
// Returns this machine's name for all messages. By default it is the host name.
std::string machine_name();

// Sends a request (requests.h) to that host alone. The answer may be a redirect.
Result<monitoring::Json> ask_host(const std::string& address, const net::Credentials& credentials,
                                  const Request& request, Duration timeout,
                                  const std::stop_token& stop = {});

// ---- with the token ----

// Returns what `paceline status --json` prints. A host that knows no leader answers by itself, with
// the phase "waiting".
Result<monitoring::Json> ask_for_status(const net::JoinToken& run);
// Returns the history that the leader's monitor has saved.
Result<monitoring::Json> ask_for_history(net::JoinToken run, Duration timeout,
                                         const std::stop_token& stop = {});
// `question` comes from a FrameReader, which also reads the answer (frame_log.h).
Result<monitoring::Json> ask_for_frames(net::JoinToken run, const monitoring::Json& question,
                                        Duration timeout, const std::stop_token& stop = {});

// Measures the link to that host. It exchanges up to 9 MB, and far less on a slow link.
Result<core::LinkStats> measure_link(const net::JoinToken& run);

struct OwnCheckpoints {
  core::SavedProgress of_this_run = {};  // See cluster::Offer::checkpoint.
  OwnCheckpoint of_earlier_runs = {};
};
struct Application {
  std::uint32_t workers = 0;
  std::string script_sha256 = {};  // Empty for a run of C++ workers.
  bool listens = true;             // Otherwise this host only dials out.
  // If empty, the host listens on the run's port number, or else on any free one.
  std::string listen = {};
  // "HOST:PORT" or "HOST" for other hosts to dial. If empty, they dial what the run sees.
  std::string advertise = {};
  bool is_secondary = false;  // See cluster::Offer.
  // Checks the run's RunSpec as TOML before this host asks, because a run waits for each host that
  // it has admitted.
  std::function<Status(const std::string&)> check_config = {};
  // Gets the run's name, and its RunSpec as TOML.
  std::function<OwnCheckpoints(const std::string&, const std::string&)> find_checkpoints = {};
};
class Port;
struct Admission {
  std::string run;      // The run's name.
  std::string config;   // The first host's RunSpec as TOML.
  std::string notice;   // Why this host only dials out, for the user. May be empty.
  std::string address;  // Address through which this host has joined.
  core::LinkStats link;
  // Only run_host() needs the rest.
  std::string job_id;
  protocol::Secret secret{};
  cluster::ClusterMap map;
  HostId self = 0;
  std::string script_sha256;
  // Addresses at which this host has reached other hosts. They may be tunnels.
  std::map<HostId, std::string> addresses;
  std::shared_ptr<Port> port;
};
// Opens this host's port and asks once to join. The run expects run_host() within seconds.
Result<Admission> ask_to_join(const net::JoinToken& run, const Application& application);

// ---- with the owner's key ----

struct Owner {
  std::string address;  // Address of any host of the run.
  net::Identity key;
};
// Sends stop_request(), SaveNow, Remove or Revoke. Returns the token, which the last two change.
Result<std::string> ask_as_owner(Owner owner, const Request& request);
cluster::StopRun stop_request();

// ---- files ----

// While a run lasts, each host keeps its own address and the token in the run's folder. Only the
// user can read the file. It returns NotFound if the run is over.
Result<net::JoinToken> read_join_token(const store::RunFolder& folder);
// If `outside` is set, other hosts that share the disk use that address.
Status write_join_token(const store::RunFolder& folder, const net::JoinToken& key,
                        const std::string& outside = {});

// The first host writes this file, and the user may copy it to other machines.
inline std::filesystem::path owner_key_file(const store::RunFolder& folder) {
  return folder.path / "owner.key";
}
Result<net::Identity> read_owner_key(const std::filesystem::path& file);

}  // namespace paceline::runtime
