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

// A command such as "start server 2" may be lost, and a new leader would not know which commands
// have arrived. So the hosts share a description of the wanted state. A host that has missed some
// changes needs only the newest one.
//
// The map says which hosts a run has, and where each process belongs. The leader changes it, a
// majority commits it, and each agent makes its own processes match it (ADR 18).
namespace paceline::cluster {

// A host tells this about itself when it joins.
struct Offer {
  std::string name;
  std::string key;      // The fingerprint of its agent's public key.
  std::string address;  // Address for other hosts to dial. Empty if the host only dials out.
  std::uint32_t workers = 0;
  std::uint64_t memory_bytes = 0;      // Free memory. 0 means unknown.
  std::uint64_t bytes_per_second = 0;  // Bandwidth of its link. 0 means unknown.
  // Another agent of the run stands for this machine, because a job scheduler has started one for
  // each GPU. A machine has one vote.
  bool is_secondary = false;
  // The checkpoints and the best model of this run on its disk. The leader keeps this up to date,
  // and clears the checkpoints if it cannot get them.
  core::SavedProgress checkpoint = {};
  std::uint32_t round_trip_microseconds = 0;  // Round trip of its link. 0 means unknown.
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
  std::uint32_t first_worker = 0;  // Lowest rank of its workers.
  Presence presence = Presence::Active;
  bool is_trusted = false;     // It may vote. With an address it may also lead, and hold shards.
  bool votes = false;          // Changed only by Consensus.
  bool is_unfit = false;       // Its servers keep failing, so it gets no more shards.
  bool has_restarted = false;  // It is lost, and its machine has joined as a new host.
  bool is_disk_full = false;   // It could not store the copy of a checkpoint.
  bool operator==(const Host&) const = default;
};

inline bool is_expelled(const Host& host) { return host.presence == Presence::Expelled; }

// Returns what a leader may fetch of the host's Offer::checkpoint. A checkpoint decides the
// weights, so the run takes none from a host that it does not trust. The run waits for a lost host
// only if that host has newer weights. A lost leader often has a newer optimizer state than its
// last copy.
inline core::SavedProgress offered_checkpoint(const Host& host) {
  if (!host.is_trusted || is_expelled(host) || host.offer.address.empty()) return {};
  if (host.presence == Presence::Lost) return {.weights = host.offer.checkpoint.weights};
  return host.offer.checkpoint;
}

enum class Stage : std::uint8_t {
  New,        // The run has not trained yet.
  Restoring,  // It has trained, but not with the present servers.
  Training,
};

struct RunEnd {
  ExitCode exit_code = ExitCode::Ok;
  std::string why;
  std::string model_folder = {};  // On the leader's host. Empty until the model is saved.
  bool is_forced = false;         // No host waits for its script.
  bool operator==(const RunEnd&) const = default;
};

// A stamp orders maps as Raft orders logs.
struct Stamp {
  std::uint64_t term = 0;     // Term of the leader that made the map.
  std::uint64_t version = 0;  // Number of changes.
  auto operator<=>(const Stamp&) const = default;
};

struct ClusterMap {
  // ---- Only Consensus changes these.
  Stamp stamp;
  // False while the run has never had more than two voters, and both may go on alone.
  bool needs_majority = false;

  // ---- hosts
  std::vector<Host> hosts;  // Sorted by id.
  HostId next_host = 0;
  std::string token;      // Whoever knows it may join.
  std::string owner_key;  // The fingerprint of the owner's public key.

  // ---- processes
  HostId leader = 0;              // Host of the coordinator and the evaluator.
  std::uint64_t coordinator = 0;  // Number of coordinators before the present one.
  core::Engine engine = core::Engine::ParameterServer;
  // Grows when all servers start again from the best model that is left.
  std::uint64_t generation = 0;
  std::vector<HostId> shards = {};  // The host of each server, or of each aggregator.
  std::uint32_t main_worker = 0;  // The worker whose script prints and saves. The run ends with it.

  std::optional<RunEnd> stopping = {};  // The run saves its model. A new leader goes on with that.
  std::optional<RunEnd> ended = {};     // The run is over, and nobody takes over.

  // ---- A new leader must know these facts.
  Stage stage = Stage::New;
  std::uint64_t parameter_count = 0;  // 0 means unknown.
  std::uint64_t max_shards = 0;       // As in ModelStats.
  std::uint64_t reached = 0;    // See RunHistory::reached. It is 0 once the coordinator trains.
  bool has_partitions = false;  // The training set has several.

  const Host* find(HostId id) const;  // Null if there is no such host.
  Host* find(HostId id);
  const Host* find_key(const std::string& key) const;
  // Returns where the node belongs. It returns null if that host is lost or expelled.
  std::optional<HostId> host_of(NodeId node) const;
  // Somebody has stopped the run, or it has failed.
  bool is_cut_short() const { return stopping && stopping->exit_code != ExitCode::Ok; }
  // Such a run fetches a checkpoint only if it has lost its servers, and has nothing else to save.
  bool wants_checkpoints() const { return !is_cut_short() || stage == Stage::Restoring; }
  // Describes the hosts to a coordinator on the host `here`.
  std::vector<core::Machine> machines(HostId here) const;
  bool operator==(const ClusterMap&) const = default;
};

inline constexpr HostId kFirstHost = 0;  // The host on which the owner started the run.
inline constexpr std::size_t kMaxHosts = 2048;
inline constexpr std::uint32_t kMaxWorkersOfHost = 1024;
inline constexpr std::uint32_t kMaxWorkers = 1U << 16U;
inline constexpr std::uint32_t kMaxShards = 1000;
inline constexpr std::uint32_t kMaxServerHosts = 64;

}  // namespace paceline::cluster
