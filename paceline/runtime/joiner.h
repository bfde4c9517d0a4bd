#pragma once

#include <functional>
#include <string>
#include <vector>

#include <sys/types.h>

#include "paceline/runtime/entrance.h"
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
  int exit_code = 0;  // 0: the run has ended; 4: it has failed; 130: Ctrl+C, for this host alone
  // The workers here have ended, as the run's first host was lost. How the run goes on:
  Standby::End end = Standby::End::None;
  net::GateKey leader;
};

// This host's part in a run that another one leads: starts the workers, and waits for their end.
//
// To be called by the main thread of a program with one thread and no other children.
JoinResult join(const JoinOptions& options);

}  // namespace paceline::runtime
