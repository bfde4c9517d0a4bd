#pragma once

#include <chrono>
#include <filesystem>
#include <map>
#include <string>
#include <thread>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/net/gateway.h"

namespace paceline::cli {

// With `--resume auto`, all processes of a job meet in runs/jobs/NAME, however often they start:
//
//   command    fingerprint of the script's name and arguments
//   run        name of the job's newest run
//   hosts/ID   heartbeat of one host: a counter, and the keys with which others join through it
//   finished   exists once the main script has ended well
//
// It uses neither locks nor file times, because shared file systems differ in both.
//
// Invariants:
//   (1) a process begins a run only while no other host has a heartbeat;
//   (2) `run` names only a run that has adopted the checkpoint of the run before;
//   (3) a host writes `finished` before it removes its heartbeat.
class JobFolder {
 public:
  // A host counts as dead once this process has seen no heartbeat of it for `lost_after`.
  JobFolder(std::filesystem::path path, Duration lost_after);
  ~JobFolder() { leave(); }

  // Makes the folder if the job is new. Returns the command with which the job began.
  Result<std::string> open(const std::string& command) const;
  const std::filesystem::path& path() const { return path_; }
  bool is_finished() const;
  Result<std::string> newest_run() const;  // Code::NotFound before the first run.
  bool has_other_hosts();
  // Returns the keys of the hosts that has_other_hosts() has seen alive.
  Result<std::vector<net::JoinToken>> keys() const;

  // Returns true if this process may begin the job's next run. It then has a heartbeat.
  Result<bool> claim();
  Status note_run(const std::string& name) const;
  Status publish(const std::vector<net::JoinToken>& keys);  // Also starts the heartbeat.
  Status finish() const;
  void leave();

 private:
  struct Heartbeat {
    std::string text;
    std::chrono::steady_clock::time_point since;
    bool has_changed = false;
  };
  void beat(const std::stop_token& stop) PACELINE_EXCLUDES(mutex_);

  const std::filesystem::path path_;
  const std::filesystem::path own_;
  const Duration lost_after_;
  std::map<std::filesystem::path, Heartbeat> others_;
  Mutex mutex_;
  std::string keys_ PACELINE_GUARDED_BY(mutex_);
  std::jthread thread_;
};

}  // namespace paceline::cli
