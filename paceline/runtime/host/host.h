#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/cluster/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/runtime/client/control.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// The agent decides what a host does, but it is pure, and cannot start a process or open a port.
// This file is its driver. It turns signals, requests, messages and the ends of children into the
// agent's inputs, and carries out the outputs. Slow work runs on other threads, because an agent
// that waited for a disk would miss its heartbeats, and the other hosts would count it as lost.
namespace paceline::runtime {

// A run begins on this host.
struct NewRun {
  // Address at which other hosts join. Nothing else listens beyond this machine. If it is empty,
  // the run is closed, and commands reach it on the loopback.
  std::string listen = {};
  // "HOST:PORT" or "HOST" for other hosts to dial. If empty, each uses the address through which it
  // has joined.
  std::string advertise = {};
  std::string token = {};          // If empty, the host draws one.
  std::string script_sha256 = {};  // Machines that join must have the same script.
};

// The thread that calls run_host() also calls the callbacks. They must not wait.
struct HostOptions {
  // The spec must be completed. A host that joins has the run's spec with its own command, workers
  // and folder.
  store::RunSpec config;
  store::RunFolder folder;  // The folder that holds `config`.
  // The program with the coordinator and the servers. paceline-worker lies beside it.
  std::string paceline;
  NewRun run = {};
  std::optional<Admission> admission = {};  // If set, the host joins, and ignores `run`.
  bool is_scheduled = false;                // See cluster::Options.
  bool resumes_on_restart = false;          // Whether the run belongs to a job with --resume auto.
  int supervisor = 0;  // Process of os::supervised() with which the host ends, or 0.
  std::chrono::steady_clock::time_point began;
  std::function<void(const std::string&, core::Topic)> on_notice;  // Shows a text to the user.
  std::function<void(const std::string&)> on_detail = {};  // Gets each start and end of a process.
  // Gets the frames of whichever host leads, so a follower needs no poller.
  std::function<void(const monitoring::Frame&)> on_frame = {};
  // A host that joins gets the run's history once, before its first frame.
  std::function<void(const monitoring::Json&)> on_history = {};
  // Gets the extra delay of a follower's next frame, which spares a slow link.
  std::function<void(Duration)> on_pause = {};
  // Says whether somebody has opened the dashboard or the metrics of this host.
  std::function<bool()> is_watched = {};
  // The first host calls it once its port is open. The leader and the first host call it again
  // after the token has changed. The most likely address comes first. If the port is open on all
  // network interfaces, the last address is the loopback. An error of the first call ends the run.
  std::function<Status(const std::vector<net::JoinToken>&)> on_invitation = {};

  Time now() const { return std::chrono::steady_clock::now() - began; }
};

// The agent's Exit, with what only the driver knows. `has_led` also holds on the first host, unless
// it has left. Such a host writes the summary.
struct HostResult : cluster::Exit {
  core::RunStats stats;                    // On a follower, the newest ones that it has fetched.
  std::optional<double> setup_seconds;     // Empty if training never began.
  store::SavedFiles saved;                 // The model on this host, or why there is none.
  store::RunFolder folder;                 // Present place of the run's folder.
  std::uint32_t servers = 0;               // Number of servers at the end.
  monitoring::Json status = {};            // Status of the last frame.
  bool is_refused = false;                 // `error` is a refusal of the script.
  std::vector<std::string> refusals = {};  // Unseen lines about refused and failed scripts.
  std::optional<core::RemoteBestModel> remote_best = {};  // The best one among the other hosts.
};

// Runs this host's agent (cluster/agent.h) to its end. When it returns, none of the host's
// processes or their descendants is left.
//
// On the first host each of stop_signals() ends the run after its model is saved. Other hosts leave
// the run. A second SIGINT ends the host at once. Signals that were ignored when this program
// started stay ignored. Under a job scheduler, see cluster/eviction.h.
//
// The caller must have no other children, and its other threads must block all signals.
HostResult run_host(HostOptions options);

}  // namespace paceline::runtime
