#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include <sys/types.h>

#include "paceline/base/result.h"
#include "paceline/net/gate.h"
#include "paceline/runtime/entrance.h"
#include "paceline/runtime/job.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

struct LaunchOptions {
  store::RunSpec config;  // completed
  store::RunFolder folder;
  // This program contains the coordinator and the servers. paceline-worker lies beside it.
  std::string paceline;
  std::string script_sha256 = {};  // others that join must have the same
  // Where commands and other machines reach the run (net/gate.h). Nothing else listens beyond this
  // host.
  std::string gate = std::string(kLocalGate);
  std::string token = {};  // of the gate; empty: drawn
  // This host leads the run because another one was lost. If that one is back, one of the two
  // gives way.
  std::optional<FormerRun> former = {};
  pid_t guard = 0;  // of guarded(): the run ends when this process does. 0: none
  std::chrono::steady_clock::time_point began;
  std::function<void(const core::RunStats&)> on_metrics;         // several a second
  std::function<void(const std::string&)> on_notice;             // something to tell the user now
  std::function<void(const net::GateKey&)> on_gate = {};         // the gate is open
  std::function<std::string(const net::GateKey&)> outside = {};  // its address for other hosts
};

struct LaunchResult {
  core::RunStats stats;
  int exit_code = 0;
  std::optional<double> setup_seconds;  // none: training never began
  std::optional<Error> error;           // why it did not end well
  store::SavedFiles kept;               // says always where the model is, or why there is none
  std::uint32_t servers = 0;            // at the end
  std::optional<net::GateKey> leader;   // this host is to help there
};

// A whole run on this host: starts coordinator, servers, workers and evaluator as processes, tells
// the coordinator which of them end, and waits for the run's end. When launch() returns, none of
// these processes is left, and nothing that they have started.
//
// Each of stop_signals() ends the run after its model is saved; a second SIGINT ends it at once.
// Those that were ignored when this program started stay ignored.
//
// To be called by the main thread of a program with one thread and no other children.
LaunchResult launch(const LaunchOptions& options);

}  // namespace paceline::runtime
