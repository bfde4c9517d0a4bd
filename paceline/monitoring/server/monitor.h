#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/monitoring/report/history/history.h"
#include "paceline/monitoring/report/report.h"
#include "paceline/monitoring/server/access.h"
#include "paceline/monitoring/server/archive.h"
#include "paceline/monitoring/server/http.h"
#include "paceline/store/run_folder.h"

namespace paceline::monitoring {

struct DashboardOptions {
  net::Address address = {.host = "127.0.0.1"};  // Port 0 means any free port.
  std::string token = {};                        // An empty token means a random one.
  std::vector<std::string> hosts = {};           // Further host names of the dashboard.
};

// A Monitor folds a run's frames into a history, serves the dashboard, and writes the history into
// the run's folder (ADR 17). It lives as long as the command that the user typed. So the dashboard
// keeps its address and its curves when the coordinator dies, and when this machine becomes the
// leader.
//
// Its threads get no signals, and children do not inherit its sockets.
class Monitor {
 public:
  // ---- Only the command's main thread calls these. ----

  // Opens the dashboard, and returns its address with the token. Call it at most once.
  Result<std::string> serve(DashboardOptions options);
  const std::string& action_token() const { return rules_.action_token; }

  // Only the first machine has the owner's key, so only its dashboard offers to save and to stop.
  enum class Machine : std::uint8_t { First, Other };
  // Keeps the history in this folder from now on. `config` is the run's configuration as TOML.
  void open_folder(const store::RunFolder& folder, const std::string& config, Machine machine)
      PACELINE_EXCLUDES(mutex_);
  void close_folder() PACELINE_EXCLUDES(mutex_);  // Completes the files in that folder.
  void add_to_tensorboard(const Frame& frame) { archive_->add(frame); }  // in that folder
  // Shows what another process has written into this folder.
  void read_folder(const store::RunFolder& folder) PACELINE_EXCLUDES(mutex_);

  // Continues the history of the run in this folder, which the present run resumes.
  void resume(const store::RunFolder& earlier) PACELINE_EXCLUDES(mutex_);

  // The dashboard shows this summary, until another folder is opened. Returns the run as the
  // dashboard shows it, for the report and the terminal.
  ReportRun set_summary(const Json& summary) PACELINE_EXCLUDES(mutex_);
  // Marks the run as ended. If a dashboard is open, it waits a few seconds until the dashboard
  // knows that. The dashboard shows `problem` above the run.
  void end(const std::string& problem = {}) PACELINE_EXCLUDES(mutex_);

  // ---- Any thread may call these. ----

  void add(const Frame& frame) PACELINE_EXCLUDES(mutex_);
  // Goes on from the content of a history.json. It ignores a damaged one.
  void restore(const Json& saved) PACELINE_EXCLUDES(mutex_);
  // Returns the times and the status of the newest frame.
  Frame newest() PACELINE_EXCLUDES(mutex_);
  // Announces that the next frame comes `time` later, so that the run does not count as silent.
  void expect_silence(Duration time) PACELINE_EXCLUDES(mutex_);
  // Somebody has asked for the dashboard's data or the metrics. Any thread may call this.
  bool is_watched() const { return is_watched_; }

 private:
  using Steady = std::chrono::steady_clock;

  Response answer(const Request& request) PACELINE_EXCLUDES(mutex_);
  Response act(std::string_view action, const Request& request) PACELINE_EXCLUDES(mutex_);
  std::string data(const Request& request) PACELINE_EXCLUDES(mutex_);
  Json saved() PACELINE_EXCLUDES(mutex_);
  Json run(std::optional<double> since) const PACELINE_REQUIRES(mutex_);
  std::optional<double> stale_seconds() const PACELINE_REQUIRES(mutex_);

  AccessRules rules_;  // Constant once the server runs.
  std::atomic<bool> is_watched_ = false;
  Mutex mutex_;
  History history_ PACELINE_GUARDED_BY(mutex_);
  Frame newest_ PACELINE_GUARDED_BY(mutex_);  // Only the times.
  std::optional<Steady::time_point> silent_since_ PACELINE_GUARDED_BY(mutex_);
  ReportRun about_ PACELINE_GUARDED_BY(mutex_);  // All but the history.
  Json problems_ PACELINE_GUARDED_BY(mutex_) = Json::array();
  bool has_ended_ PACELINE_GUARDED_BY(mutex_) = false;
  // The run as text, for the same `since`. Empty after each change.
  std::string cached_ PACELINE_GUARDED_BY(mutex_);
  std::optional<double> cached_since_ PACELINE_GUARDED_BY(mutex_);
  std::optional<Steady::time_point> asked_at_ PACELINE_GUARDED_BY(mutex_);  // by a dashboard
  Condition asked_;
  // Set while the run lasts, on its first machine.
  std::optional<store::RunFolder> owned_ PACELINE_GUARDED_BY(mutex_);
  // The threads of these two call the monitor, so they are destroyed first.
  std::unique_ptr<Archive> archive_;
  std::unique_ptr<HttpServer> server_;
};

}  // namespace paceline::monitoring
