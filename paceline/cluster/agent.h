#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "paceline/cluster/io.h"

// Somebody must start a run's processes, restart them, and move them when a host is lost. A single
// launcher would take the run with it when its own host fails. So each host runs the same agent
// (ADR 18). The agents elect a leader, which plans a map of all processes. Each agent makes its own
// processes match the committed map, and reports their state. It reports state and not events, so a
// lost report or a new leader needs no special case.
namespace paceline::cluster {

// All agents of a run have the same options, except for `is_scheduled`, the seed and the secret.
// store::agent_options() makes them from a RunSpec.
struct Options {
  bool is_script = false;
  bool evaluates = false;
  bool is_resumed = false;    // The run begins from a checkpoint, which only the first host has.
  bool main_first = false;    // See Workers::has_turn().
  bool is_scheduled = false;  // A job scheduler has started this host. See eviction.h.
  core::Engine engine = core::Engine::ParameterServer;
  std::uint32_t servers = 1;
  std::uint32_t server_hosts = 1;
  std::uint32_t min_machines = 1;
  bool trusts_all = true;  // Otherwise only the first host votes, leads and holds shards.
  bool both_go_on = true;  // The rule for a run that has never had more than two hosts.
  std::uint32_t restarts = 5;

  // Named like their keys in the configuration.
  Duration election_timeout = std::chrono::seconds(3);
  Duration lost_after = std::chrono::seconds(15);
  Duration minority_timeout = std::chrono::hours(12);
  Duration token_lifetime = {};  // Zero means that the token never expires.
  Duration server_timeout = std::chrono::seconds(300);
  Duration start_timeout = std::chrono::seconds(600);
  Duration join_timeout = std::chrono::seconds(1800);
  Duration rejoin_timeout = std::chrono::seconds(60);
  Duration save_timeout = std::chrono::seconds(600);
  Duration checkpoint_every = {};  // With zero, the agent asks for no checkpoints either.
  std::uint64_t seed = 1;
  std::string secret = {};  // Known only to this host. A leader derives new tokens from it.
};

// Returns the map with which a run begins on its first host.
ClusterMap first_map(const Options& options, Offer first, std::string token, std::string owner_key);

// Returns the answer to a request that needs a majority.
Error refusal_during(const Outage& outage);

// An Agent makes all decisions of one host. It is a pure state machine.
class Agent {
 public:
  // `map` comes from first_map(), or from the Reply that has admitted this host.
  Agent(Options options, HostId self, ClusterMap map, Time now);
  ~Agent();

  Outputs step(Time now, const Input& input);
  Time next_tick() const;  // Each step may change it.
  // Call it before the next step if the machine was suspended. `now` omits that time.
  void slept(Time now, Duration length);

  const ClusterMap& map() const;                 // The newest committed map.
  const ClusterMap& latest_map() const;          // Its voters count, even before the commit.
  std::optional<HostId> leader(Time now) const;  // Null while this host hears none.
  // False while this host hears no leader, or leads without a lease.
  bool has_majority() const;
  const std::optional<Outage>& outage() const;  // Set if that has lasted for `lost_after`.
  // Those of this host. A leader also knows those that the other hosts have reported.
  std::vector<ScriptFailure> script_failures() const;

 private:
  class Impl;
  std::unique_ptr<Impl> impl_;
};

}  // namespace paceline::cluster
