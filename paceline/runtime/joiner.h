#pragma once

#include <functional>
#include <string>
#include <vector>

#include <sys/types.h>

#include "paceline/runtime/control_service.h"
#include "paceline/runtime/standby.h"
#include "paceline/store/run_folder.h"

namespace paceline::runtime {

struct JoinOptions {
  Admission admission;
  store::RunSpec config;    // This is the leader's spec with this host's command and workers.
  store::RunFolder folder;  // This folder is on this host.
  pid_t guard = 0;          // See LaunchOptions::guard.
  std::function<void(const std::string&)> on_notice;
};

struct JoinResult {
  // It is 0 if the run has ended, 4 if it has failed, and 130 after Ctrl+C here.
  ExitCode exit_code = ExitCode::Ok;  // Interrupted and Terminated concern only this host.
  // If the leader was lost, this says how the run goes on.
  Standby::End end = Standby::End::None;
  net::JoinToken leader;
  store::RunFolder folder = {};  // This host's folder is here now.
};

// Runs this host as a follower. It starts the workers and waits for their end.
//
// The caller must have no other children, and its other threads must block all signals.
JoinResult join(const JoinOptions& options);

}  // namespace paceline::runtime
