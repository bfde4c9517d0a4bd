#pragma once

#include <compare>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/core/engine.h"
#include "paceline/core/machine.h"

// The map says which hosts a run has, and where each process belongs. The leader changes it, a
// majority commits it, and each agent makes its own processes match it (ADR 18).
namespace paceline::core::agent {

// A host tells this about itself when it joins.
struct Offer {
  std::string name;
  std::string key;      // This is the fingerprint of its agent's public key.
  std::string address;  // Others reach its port here. It is empty if the host only dials out.
  std::uint32_t workers = 0;
  std::uint64_t memory_bytes = 0;      // So much was free. 0 means unknown.
  std::uint64_t bytes_per_second = 0;  // Its link carried so much. 0 means unknown.
  // Another agent of the run stands for this machine, because a job scheduler has started one for
  // each GPU. A machine has one vote.
  bool is_secondary = false;
  bool operator==(const Offer&) const = default;
};

enum class Presence : std::uint8_t {
  Active,
  Lost,      // The leader does not hear it. It keeps its ranks, and may come back.
  Leaving,   // It hands over what it holds, and then ends.
  Expelled,  // The owner has removed it.
};

// A host is one agent with its processes. An agent that starts again is a new host.
struct Host {
  HostId id = 0;
  Offer offer;
  std::uint32_t first_worker = 0;  // Its workers have the ranks from here on.
  Presence presence = Presence::Active;
  bool is_trusted = false;  // It may vote. With an address it may also lead, and hold shards.
  bool votes = false;       // Only Consensus changes this.
  bool is_unfit = false;    // Its servers keep failing, so it gets no more shards.
  bool operator==(const Host&) const = default;
};

inline bool is_expelled(const Host& host) { return host.presence == Presence::Expelled; }

// Server i runs on the host `primary`, and its backup on the host `backup`.
struct Shard {
  HostId primary = 0;
  std::optional<HostId> backup = {};
  // The backup has every update that the server has acknowledged, since its copy with this number.
  // With 0 it has not, and the server does not wait for it.
  std::uint64_t synced = 0;
  std::uint64_t takeovers = 0;  // A backup has replaced this server so often.
  std::uint64_t dropped = 0;    // The map never counts on the copy with this number again.
  std::uint64_t backups = 0;    // The shard has got a new backup so often.
  bool operator==(const Shard&) const = default;
};

enum class Stage : std::uint8_t {
  New,        // The run has not trained yet.
  Restoring,  // It has trained, but not with the present servers.
  Training,
};

struct RunEnd {
  ExitCode exit_code = ExitCode::Ok;
  std::string why;
  bool operator==(const RunEnd&) const = default;
};

// A stamp orders maps as Raft orders logs.
struct Stamp {
  std::uint64_t term = 0;     // The leader of this term made the map.
  std::uint64_t version = 0;  // This counts the changes.
  auto operator<=>(const Stamp&) const = default;
};

struct ClusterMap {
  // ---- Only Consensus changes these.
  Stamp stamp;
  // It is false while the run has never had more than two voters, and both may go on alone.
  bool needs_majority = false;

  // ---- hosts
  std::vector<Host> hosts;  // They are sorted by id.
  HostId next_host = 0;
  std::string token;      // Whoever knows it may join.
  std::string owner_key;  // This is the fingerprint of the owner's public key.

  // ---- processes
  HostId leader = 0;              // The coordinator and the evaluator run here.
  std::uint64_t coordinator = 0;  // So many coordinators came before the present one.
  Engine engine = Engine::ParameterServer;
  // It grows when all servers begin anew from the best model that is left.
  std::uint64_t generation = 0;
  std::vector<Shard> shards = {};
  std::uint32_t main_worker = 0;  // This script prints and saves, and the run ends when it does.

  std::optional<RunEnd> stopping = {};  // The run saves its model. A new leader goes on with that.
  std::optional<RunEnd> ended = {};     // The run is over, and nobody takes over.

  // ---- A new leader must know these facts.
  Stage stage = Stage::New;
  std::uint64_t parameter_count = 0;  // 0 means unknown.

  const Host* find(HostId id) const;  // These return null if there is no such host.
  Host* find(HostId id);
  const Host* find_key(const std::string& key) const;
  // Returns where the node belongs. It returns null if that host is lost or expelled.
  std::optional<HostId> host_of(NodeId node) const;
  // Describes the hosts to a coordinator on the host `here`.
  std::vector<Machine> machines(HostId here) const;
  bool operator==(const ClusterMap&) const = default;
};

inline constexpr HostId kFirstHost = 0;  // The owner has started the run here.
inline constexpr std::size_t kMaxHosts = 2048;
inline constexpr std::uint32_t kMaxWorkersOfHost = 1024;
inline constexpr std::uint32_t kMaxWorkers = 1U << 16U;
inline constexpr std::uint32_t kMaxShards = 1000;

}  // namespace paceline::core::agent
