#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include <sys/types.h>

#include "paceline/base/result.h"
#include "paceline/net/proxy.h"
#include "paceline/report/frame.h"
#include "paceline/runtime/control_service.h"
#include "paceline/runtime/job.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

struct LaunchOptions {
  store::RunSpec config;  // The spec must be completed.
  store::RunFolder folder;
  // This program contains the coordinator and the servers. paceline-worker lies beside it.
  std::string paceline;
  std::string script_sha256 = {};  // Machines that join must have the same script.
  // Commands and other machines reach the run here (net/proxy.h). Nothing else listens beyond this
  // host.
  std::string proxy = std::string(kLocalProxy);
  std::string token = {};  // If this is empty, the launcher draws a random token.
  // If this is set, this host leads because another leader was lost. If that leader returns, one of
  // the two steps down.
  std::optional<FormerRun> former = {};
  pid_t guard = 0;  // The run ends when this process of guarded() does. 0 means no guard.
  std::chrono::steady_clock::time_point began;
  std::function<void(const std::string&)> on_notice;  // It shows a text to the user.
  // It is called twice a second, and once more at the end. It must not wait.
  std::function<void(const report::Frame&)> on_frame = {};
  // It is called once the proxy is open. An error ends the run.
  std::function<Status(const net::JoinToken&)> on_proxy = {};
  // It returns the address for other hosts.
  std::function<std::string(const net::JoinToken&)> outside = {};
};

struct LaunchResult {
  core::RunStats stats;
  ExitCode exit_code = ExitCode::Ok;
  std::optional<double> setup_seconds;  // This is empty if training never began.
  std::optional<Error> error;           // This says why the run has failed.
  store::SavedFiles saved;              // This names the model, or says why there is none.
  store::RunFolder folder;              // The run's folder is here now.
  std::uint32_t servers = 0;            // The run ended with this many servers.
  std::optional<net::JoinToken>
      leader;                // This host has stepped down, and should follow that leader.
  report::Json status = {};  // The last frame had this status.
};

// Runs a whole run on this host. It starts the coordinator, servers, workers and evaluator as
// processes, tells the coordinator which of them end, and waits for the run's end. When it returns,
// none of these processes or their descendants is left.
//
// Each of stop_signals() ends the run after its model is saved; a second SIGINT ends it at once.
// Those that were ignored when this program started stay ignored.
//
// The caller must have no other children, and its other threads must block all signals.
LaunchResult launch(const LaunchOptions& options);

}  // namespace paceline::runtime
