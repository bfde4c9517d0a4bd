#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/cluster/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/protocol/handshake.h"
#include "paceline/store/run_folder.h"

// A host and its children exchange lines of JSON over each child's standard input and output. The
// job's secret is sent only this way, never in a command line, environment or file.
namespace paceline::runtime {

// The coordinator shows these names in the run's status.
struct HostNames {
  std::vector<std::string> of_workers;  // [ranks]
  bool operator==(const HostNames&) const = default;
};

inline constexpr Duration kJobTimeout = std::chrono::seconds(10);

// A child reads this line first.
struct Job {
  std::string id;
  protocol::Secret secret{};
  std::string run = {};           // The run's name, equal on all hosts.
  std::string folder = {};        // The first absolute path of this host's run folder.
  std::string link = {};          // See store::RunFolder::link.
  std::string sockets = {};       // Folder in which this host's processes listen.
  std::int64_t epoch = 0;         // This host's time zero, in nanoseconds of the steady clock.
  std::uint64_t generation = 0;   // See ClusterMap::generation.
  std::uint32_t local = 0;        // Index among the workers of one host.
  bool has_servers = true;        // Its host holds a shard.
  bool is_main = false;           // This worker's script prints and saves.
  std::uint32_t workers = 1;      // On this host.
  std::uint32_t all_workers = 1;  // Workers in the whole run.
  std::uint32_t hosts = 1;        // Hosts in the run.
  bool is_open = false;           // Other hosts may join.

  // Only a coordinator gets the rest. A later one learns what the former one has reported last.
  cluster::CoordinatorStart start = {};
  std::optional<core::RunStats> before = {};
  std::string frame = {};  // See NewFrame.
  HostNames names = {};
};

// A script that becomes the main one prints to its host's terminal from now on (os/output.h).
struct ShowOutput {
  std::string name;
};

// The host sends commands after the job.
using Command = std::variant<cluster::Command, HostNames, ShowOutput>;

// A child sends events. Most are for the agent, and these are for its driver.
struct ScriptProcess {
  int pid = 0;  // The process of a script's worker.
};
struct NewFrame {
  std::string json;  // A monitoring::Frame.
};
struct Notice {
  std::string text;         // For the user.
  bool is_relayed = false;  // A worker repeats a warning of the coordinator.
  core::Topic topic = {};
  bool is_warning = false;
};
// Paceline refuses this worker. Its host tells the user.
struct Refusal {
  std::string why;
};
using Event =
    std::variant<cluster::Event, ScriptProcess, NewFrame, Notice, store::SavedFiles, Refusal>;

// These lines have no newline.
std::string to_line(const Job& job);
std::string to_line(const Command& command);
std::string to_line(const Event& event);
Result<Job> parse_job(std::string_view line);
Result<Command> parse_command(std::string_view line);
Result<Event> parse_event(std::string_view line);

// Followers get the leader's statistics in this form.
std::string stats_to_line(const core::RunStats& stats);
Result<core::RunStats> parse_stats(std::string_view line);

}  // namespace paceline::runtime
