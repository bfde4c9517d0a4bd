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

// What the processes of a run are told by the one that starts them, and what they tell it: a line
// of JSON each, over a child's standard input and output. The job's secrets travel this way only:
// they stand in no command line, environment or file.
namespace paceline::runtime {

// The first line that a child reads.
struct Job {
  std::string id;
  protocol::Secret secret{};
  std::string folder;       // of the run
  std::string coordinator;  // its address; empty to the coordinator itself
  std::int64_t epoch = 0;   // nanoseconds of the steady clock: when the run's time is zero
  // To the coordinator: where other machines and commands reach the run, and what opens the way
  // (net/gate.h). To a worker on another host: how it reaches the run. Else empty.
  std::string gate;
  std::string token;
  std::string script;  // SHA-256 of the script that the workers run; to the coordinator only
  // To a coordinator that comes after others: how many, what the last one said, and whether the
  // servers are new too, so that the run goes on from its newest checkpoint.
  std::uint64_t term = 0;
  std::optional<core::RunStats> before = {};
  bool rolls_back = false;
  std::string follows = {};  // to a replica: the address of its server
};

// A line that follows. One of them is there.
struct Command {
  std::optional<core::ProcessDied> died;    // to the coordinator
  std::optional<core::StopRequested> stop;  // to the coordinator
  bool takes_over = false;                  // to a replica
  bool saves = false;                       // to a host's first worker: the last merged model
};

// A line that a child says. One of them is there.
struct Event {
  std::optional<std::string> listening;        // the address where it is reached
  std::optional<std::string> gate;             // coordinator: where other machines reach it
  std::optional<core::RunStats> metrics;       // coordinator: several a second, and the last ones
  std::optional<std::string> notice;           // coordinator: to be told to the user now
  std::optional<std::string> leader;           // coordinator: as Entrance::Options::on_leader
  std::optional<core::StopRequested> asked;    // coordinator: by `paceline stop`
  std::optional<std::uint32_t> servers;        // coordinator: by `paceline scale`
  std::optional<store::SavedFiles> kept;       // coordinator: once the last model is written
  std::optional<Error> failed;                 // it could not begin
  std::optional<core::StopRequested> stopped;  // how and why it ends
  std::optional<bool> is_replicated;           // server: its replica could take its place now
  bool hands_over = false;                     // server: it was told to leave
  // A script makes no more steps. The first worker stays until the model is saved; the others say
  // this only after an exception. The exit code, as far as it is known: 0 or 4.
  std::optional<int> script_ended;
};

// Without the end of line.
std::string to_line(const Job& job);
std::string to_line(const Command& command);
std::string to_line(const Event& event);
Result<Job> parse_job(std::string_view line);
Result<Command> parse_command(std::string_view line);
Result<Event> parse_event(std::string_view line);

}  // namespace paceline::runtime
