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
  std::uint32_t workers = 1;        // as it was asked for
  std::uint64_t seed = 1;           // of the run
  std::uint64_t local_steps = 0;    // of the run, as sync.local_steps; 0: "auto"
  std::uint32_t restarts = 0;       // as cluster.restarts
  store::RunFolder folder;          // on this host, with the configuration for its workers
  std::vector<std::string> script;  // an interpreter, a script and its words
  Duration patience{};              // with a run that does not answer; then the workers end
  pid_t guard = 0;                  // as in LaunchOptions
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
