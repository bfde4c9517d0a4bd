#pragma once

#include <chrono>
#include <filesystem>
#include <map>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/net/gateway.h"

namespace paceline::launch {

// Silent hosts may be alive, so a job can get a second run. Only the newest one counts. `own` is
// the run that a host is in, or has claimed to resume. `newest` is empty if the host cannot read
// it.
inline bool is_replaced(const std::optional<std::string>& own, const std::string& newest) {
  return own && !newest.empty() && newest != *own;
}

// With `--resume auto`, all processes of a job meet in runs/jobs/NAME, however often they start:
//
//   command    fingerprint of the script's name and arguments, or of a C++ model's configuration
//   run        name of the job's newest run
//   hosts/ID   heartbeat of one host: a counter, and the keys with which others join through it
//   RUN.done   exists once that run and its main script have ended well
//
// It uses neither locks nor file times, because shared file systems differ in both.
//
// Invariants:
//   (1) a process begins a run only while no other host has a heartbeat;
//   (2) `run` names only a run that has adopted the checkpoint of the run before;
//   (3) a host writes RUN.done before it removes its heartbeat;
//   (4) a replaced run cannot finish the job, and its hosts exit in place of their next heartbeat.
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
  // Waits until the other hosts have left or count as dead. Returns false if one of them stays.
  bool outlives_other_hosts();
  // Returns the keys of the hosts that has_other_hosts() has seen alive.
  Result<std::vector<net::JoinToken>> keys() const;

  // Returns true if this process may begin the job's next run. It then has a heartbeat.
  Result<bool> claim();
  Status enter(const std::string& run);  // After claim(), it becomes the newest run.
  Status publish(const std::vector<net::JoinToken>& keys);  // Also starts the heartbeat.
  Status finish(const std::string& run) const;
  void leave();

 private:
  Result<std::string> read_done() const;  // Code::NotFound until the job has finished.
  struct Heartbeat {
    std::string text;
    std::chrono::steady_clock::time_point since;
    bool has_changed = false;
  };
  void exit_if_replaced() const PACELINE_REQUIRES(mutex_);
  void beat(const std::stop_token& stop) PACELINE_EXCLUDES(mutex_);

  const std::filesystem::path path_;
  const std::filesystem::path own_;
  const Duration lost_after_;
  std::map<std::filesystem::path, Heartbeat> others_;
  Mutex mutex_;
  std::string keys_ PACELINE_GUARDED_BY(mutex_);
  std::optional<std::string> run_ PACELINE_GUARDED_BY(mutex_);
  std::jthread thread_;
};

}  // namespace paceline::launch
