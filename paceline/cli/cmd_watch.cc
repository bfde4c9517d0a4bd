// `paceline watch` serves the page of a live or past run, until the user stops it.

#include <atomic>
#include <chrono>
#include <csignal>
#include <filesystem>
#include <optional>
#include <string>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/output.h"
#include "paceline/cli/page.h"
#include "paceline/monitor/poller.h"
#include "paceline/runtime/control_service.h"
#include "paceline/runtime/process.h"

namespace paceline::cli {
namespace {

// A run that is away for longer than this has ended.
constexpr Duration kRestartTime = std::chrono::seconds(15);
// Followers wait longer before they choose a new leader.
constexpr Duration kElectionTime = std::chrono::minutes(2);

// Returns false if the user has stopped the command.
bool await_next_look() {
  const sigset_t stops = runtime::stop_signals();
  const timespec pause{0, 250'000'000};
  return sigtimedwait(&stops, nullptr, &pause) <= 0;
}

bool file_exists(const std::filesystem::path& file) {
  std::error_code error;
  return std::filesystem::exists(file, error);
}

// A WatchedRun is a run in a folder of this machine, or at an address.
class WatchedRun {
 public:
  static Result<WatchedRun> find(const ShowArgs& args) {
    if (const auto key = net::parse_join_token(args.run)) {
      const auto status = runtime::ask_for_status(*key);
      if (!status) return fail(status.error());
      return WatchedRun(args, {}, *key);
    }
    const auto folder = store::find_run(args.dir, args.run);
    if (!folder) return fail(folder.error());
    return WatchedRun(args, *folder, {});
  }

  // Feeds the monitor until the run ends. Returns false if the user has stopped the command before.
  bool show_in(monitor::Monitor& monitor) {
    if (folder_) {
      monitor.read_folder(*folder_);
      // A machine that has joined writes no summary.
      if (!look_for_key() && file_exists(folder_->history())) return show_end(monitor);
    }
    std::atomic<bool> was_heard = false;
    std::optional<monitor::Poller> poller;
    std::string address;
    auto seen = std::chrono::steady_clock::now();
    while (!folder_ || !file_exists(folder_->summary())) {
      const bool has_key = look_for_key();
      if (has_key && std::exchange(address, key_->address) != key_->address)
        poller.emplace(monitor, *key_, [&](const report::Frame&) { was_heard = true; });
      const auto now = std::chrono::steady_clock::now();
      if (has_key && !poller->is_refused()) seen = now;
      if (now - seen > (folder_ && has_key && was_heard ? kElectionTime : kRestartTime)) break;
      if (!await_next_look()) return false;
    }
    poller.reset();
    return show_end(monitor);
  }

 private:
  WatchedRun(const ShowArgs& args, std::optional<store::RunFolder> folder,
             std::optional<net::JoinToken> key)
      : args_(args), folder_(std::move(folder)), key_(std::move(key)) {}

  // Returns true if key_ should lead to the run now.
  bool look_for_key() {
    if (!folder_) return true;
    if (const auto key = runtime::read_join_token(*folder_)) {
      key_ = *key;
      return true;
    }
    // Under a new leader the run has a new folder, and the same token.
    const auto latest = store::find_run(args_.dir, "latest");
    const auto key = latest.and_then(runtime::read_join_token);
    if (!key || !key_ || key->token != key_->token) return false;
    folder_ = *latest;
    key_ = *key;
    return true;
  }

  bool show_end(monitor::Monitor& monitor) const {
    if (!folder_) {
      monitor.end(cat("The run has ended, or another machine than ", key_->address, " leads it."));
    } else if (file_exists(folder_->summary())) {
      monitor.read_folder(*folder_);
      monitor.end();
    } else if (file_exists(folder_->join_token())) {
      monitor.end("The run does not answer, and has left no summary. It was probably killed.");
    } else {
      monitor.end();
    }
    return true;
  }

  ShowArgs args_;
  std::optional<store::RunFolder> folder_;
  std::optional<net::JoinToken> key_;
};

}  // namespace

int cmd_watch(const WatchArgs& args) {
  if (args.page == "off") {
    return report_error(
        {Code::InvalidArgument, "this command only serves the page", "leave it out", "--page"},
        false);
  }
  auto run = WatchedRun::find(args);
  if (!run) return report_error(run.error(), false);
  runtime::block_stop_signals();
  monitor::Monitor monitor;
  const auto url = open_page(monitor, args.page.value_or("127.0.0.1:0"));
  if (!url) return report_error(url.error(), false);
  announce_page(*url);
  if (run->show_in(monitor)) {
    while (await_next_look()) {
    }
  }
  return 0;
}

}  // namespace paceline::cli
