// `paceline watch` serves the dashboard of a live or past run, until the user stops it.

#include <chrono>
#include <filesystem>
#include <optional>
#include <string>
#include <utility>

#include "paceline/cli/commands.h"
#include "paceline/cli/live_run.h"
#include "paceline/launch/console/dashboard.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/server/poller.h"
#include "paceline/os/process.h"

namespace paceline::cli {
namespace {

// Absence after which a run counts as ended.
constexpr Duration kRestartTime = std::chrono::seconds(15);

// Of two hosts, the second one leads only after cluster.lost_after.
constexpr Duration kTakeoverTime = std::chrono::minutes(2);

Duration timeout_for(const monitoring::Json& status) {
  const bool may_go_on =
      monitoring::list(status, "hosts").size() > 1 && monitoring::text(status, "phase") != "done";
  return may_go_on ? kTakeoverTime : kRestartTime;
}

// Returns false if the user has stopped the command.
bool await_next_look() { return !os::await_stop_signal(std::chrono::milliseconds(250)); }

bool file_exists(const std::filesystem::path& file) {
  std::error_code error;
  return std::filesystem::exists(file, error);
}

bool knows_exit(monitoring::Monitor& monitor) {
  return !monitoring::text(monitor.newest().status, "exit").empty();
}

void show_end(const NamedRun& run, monitoring::Monitor& monitor) {
  const auto& folder = run.folder();
  if (!folder) {
    return monitor.end(knows_exit(monitor) ? ""
                                           : "The run has ended, or none of its machines answers.");
  }
  if (run.has_summary()) {
    monitor.read_folder(*folder);
  } else if (file_exists(folder->join_token())) {
    return monitor.end("The run does not answer, and has left no summary. It was probably killed.");
  }
  monitor.end();
}

// Feeds the monitor until the run ends. Returns false if the user has stopped the command before.
bool follow_run(const NamedRun& run, monitoring::Monitor& monitor) {
  const auto& folder = run.folder();
  if (folder) monitor.read_folder(*folder);
  // A machine that has joined writes no summary.
  if (folder && !run.token() && file_exists(folder->history())) return true;
  std::optional<monitoring::Poller> poller;
  std::string polled;
  auto seen = std::chrono::steady_clock::now();
  while (folder ? !run.has_summary() : !knows_exit(monitor)) {
    const auto key = run.token();
    if (key && std::exchange(polled, net::to_string(*key)) != net::to_string(*key))
      poller.emplace(monitor, *key);
    const auto now = std::chrono::steady_clock::now();
    if (key && !poller->is_refused()) seen = now;
    if (now - seen > timeout_for(monitor.newest().status)) break;
    if (!await_next_look()) return false;
  }
  return true;
}

}  // namespace

int cmd_watch(const WatchArgs& args) {
  if (args.dashboard == "off") {
    return launch::report_error({Code::InvalidArgument, "this command only serves the dashboard",
                                 "leave it out", "--dashboard"},
                                false);
  }
  const auto run = NamedRun::find(args);
  if (!run) return launch::report_error(run.error(), false);
  if (!run->folder()) {
    const auto status = run->token().and_then(runtime::ask_for_status);
    if (!status) return launch::report_error(status.error(), false);
  }
  os::block_stop_signals();
  monitoring::Monitor monitor;
  const auto url = launch::open_dashboard(monitor, args.dashboard.value_or("127.0.0.1:0"));
  if (!url) return launch::report_error(url.error(), false);
  launch::announce_dashboard(*url);
  if (!follow_run(*run, monitor)) return 0;
  show_end(*run, monitor);
  while (await_next_look()) {
  }
  return 0;
}

}  // namespace paceline::cli
