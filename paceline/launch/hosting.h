#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "paceline/launch/arguments.h"
#include "paceline/launch/job_folder.h"
#include "paceline/launch/rendezvous.h"
#include "paceline/monitoring/server/monitor.h"
#include "paceline/runtime/host/host.h"
#include "paceline/store/run_spec.h"

// `train`, `run` and `join` start this machine's agent through host_run().
namespace paceline::launch {

// A Session lasts as long as one of these commands.
struct Session {
  int supervisor = 0;  // See runtime::HostOptions.
  monitoring::Monitor& monitor;
  std::chrono::steady_clock::time_point began;
};

struct Hosting {
  store::RunSpec config;  // With this machine's command and workers.
  runtime::NewRun run = {};
  std::optional<runtime::Admission> admission = {};  // Set if the machine joins a run.
  std::optional<std::string> invitation = {};        // What other machines type after the token.
  std::string script = {};           // The script and its arguments, as the user has typed them.
  std::string invitation_file = {};  // See kInvitationVariable.
  std::shared_ptr<Rendezvous> rendezvous = {};  // Removes its files when the run has ended.
  std::shared_ptr<JobFolder> job = {};          // Takes the rendezvous' place with --resume auto.
  bool is_aside = false;                        // See store::make_run_folder().
  std::string last_notice = {};                 // Shown after a run that has ended well.
  std::string dashboard = {};                   // Address from open_dashboard().
  std::string report = {};                      // File for a copy of the report.
  bool json = false;
  bool verbose = false;
  bool is_scheduled = false;      // See cluster::Options.
  bool shares_output = false;     // The scheduler merges it with that of another process.
  std::uint32_t local_hosts = 1;  // Processes that the scheduler has started on this machine.
};
// Calls `plan` under supervised_with_terminal(). Then it makes the run's folder, runs the agent to
// its end, and tells the user the result. Returns the exit code.
int host_run(const std::function<Result<Hosting>(const Session&)>& plan, bool json = false);
// Waits for a moment. Returns false after a stop signal, or if the supervisor has died.
bool pause_unless_stopped(int supervisor);

// Returns where a new run listens. The user may choose port and token in PACELINE_JOIN, so that all
// machines can start with the same variable.
Result<runtime::NewRun> open_run(const OpenArgs& args);
// Appends the settings for which the options in `args` are short.
void add_settings(const OpenArgs& args, std::vector<std::string>& settings);
// Checks the options of a run without --open, which has these machines for good.
Status check_closed(const OpenArgs& args, const store::RunSpec& config, std::uint32_t machines);
// Turns the [ADDRESS:]PORT of that option into an address. An empty text stays empty.
Result<std::string> listen_address(const std::string& given, const char* option);
Status check_advertised(const std::string& address);

// Checks that the program of the C++ workers exists.
Status check_worker_program(const store::RunSpec& config);
// Checks that the built-in model needs no LibTorch.
Status check_eigen_model(const store::RunSpec& config);

}  // namespace paceline::launch
