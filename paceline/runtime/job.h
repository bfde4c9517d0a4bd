#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/protocol/handshake.h"
#include "paceline/store/run_folder.h"

// The launcher and its children exchange lines of JSON over each child's standard input and output.
// The job's secrets travel only this way, never in a command line, environment or file.
namespace paceline::runtime {

// A run has one of these back ends for its whole life (ADR 15).
enum class Backend : std::uint8_t {
  Policy,    // Servers hold the model, and a policy decides.
  Lockstep,  // Each worker of a script holds the whole state, and the run has no servers.
};

// A child reads this line first.
struct Job {
  std::string id;
  protocol::Secret secret{};
  std::string folder;       // This is the first absolute path of the run's folder.
  std::string coordinator;  // This is its address. It is empty for the first coordinator.
  std::int64_t epoch = 0;   // The run's time is zero at this nanosecond of the steady clock.
  // The coordinator opens its proxy (net/proxy.h) at this address, with this token. A follower's
  // workers reach the run with them. Other processes get neither.
  std::string proxy;
  std::string token;
  std::string script;  // Only the coordinator gets this SHA-256 of the workers' script.
  // A later coordinator learns how many came before it, and the last one's statistics. If the
  // servers are new too, the run rolls back to its newest checkpoint.
  std::uint64_t term = 0;
  std::optional<core::RunStats> before = {};
  bool rolls_back = false;
  std::optional<Backend> backend = {};  // It is null until a script has shown which one it needs.
  std::string follows = {};             // A replica gets the address of its server.
  std::string link = {};                // This is store::RunFolder::link.
  std::string frame = {};               // A later coordinator gets the last Event::frame.
};

// The launcher sends commands after the job. Each command has one member set.
struct Command {
  std::optional<core::ProcessDied> died;    // The coordinator gets this.
  std::optional<core::StopRequested> stop;  // The coordinator gets this.
  bool takes_over = false;                  // A replica takes over from its server.
  bool saves = false;  // The coordinator writes a checkpoint, a worker its cache.
};

// A child sends events to the launcher. Each event has one member set, but a frame may come with
// the metrics.
struct Event {
  std::optional<std::string> listening;      // The child listens at this address.
  std::optional<std::string> proxy;          // Other machines reach the coordinator here.
  std::optional<Backend> backend;            // The coordinator has learned the back end.
  std::optional<core::RunStats> metrics;     // The coordinator sends several a second.
  std::optional<std::string> frame;          // The coordinator sends a report::Frame as JSON.
  std::optional<std::string> notice;         // The launcher shows this text to the user.
  std::optional<std::string> leader;         // This host steps down for the leader at this address.
  std::optional<core::StopRequested> asked;  // The user has typed `paceline stop`.
  std::optional<std::uint32_t> servers;      // The user has typed `paceline scale`.
  std::optional<store::SavedFiles> saved;    // The coordinator has written the last model.
  std::optional<Error> failed;               // The child could not start.
  std::optional<core::StopRequested> stopped;  // The child ends for this reason.
  std::optional<bool> is_replicated;           // This server's replica could take over now.
  bool hands_over = false;                     // This server was told to leave.
  std::optional<std::string> expelled;         // The run refuses this worker for good.
  // A script makes no more steps. The first worker sends this and stays until the model is saved.
  // The others send it only after an exception. The value is the exit code, as far as it is known.
  std::optional<ExitCode> script_ended;
  std::optional<int> pid = {};  // A script's worker lives in this process.
  // A script has run out of memory in a pass over so many samples, and could train on fewer.
  std::optional<std::uint64_t> out_of_memory;
};

// These lines have no newline.
std::string to_line(const Job& job);
std::string to_line(const Command& command);
std::string to_line(const Event& event);
Result<Job> parse_job(std::string_view line);
Result<Command> parse_command(std::string_view line);
Result<Event> parse_event(std::string_view line);

}  // namespace paceline::runtime
