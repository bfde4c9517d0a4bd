#include "paceline/launch/job_folder.h"

#include <algorithm>
#include <cstdlib>
#include <functional>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/os/events.h"
#include "paceline/os/process.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/store/run_folder.h"

namespace paceline::launch {

JobFolder::JobFolder(std::filesystem::path path, Duration lost_after)
    : path_(std::move(path)),
      own_(path_ / "hosts" / cat(runtime::draw_process_id())),
      lost_after_(lost_after) {}

Result<std::string> JobFolder::open(const std::string& command) const {
  // This class replaces and deletes files in these folders.
  for (const std::filesystem::path& folder : {path_.parent_path(), path_, own_.parent_path()}) {
    if (auto ok = os::check_no_link(folder); !ok) return fail(ok.error());
  }
  const auto read = [&] { return os::read_secret(path_ / "command"); };
  if (auto first = read(); first || first.error().code != Code::NotFound) return first;
  std::error_code error;  // The write says what is wrong.
  os::make_secret_folder(path_, error);
  std::filesystem::create_directories(own_.parent_path(), error);
  return os::write_secret(path_ / "command", command).and_then(read);
}

Result<std::string> JobFolder::newest_run() const {
  std::error_code error;
  const std::filesystem::directory_iterator listing(path_, error);  // NFS then looks again.
  return os::read_secret(path_ / "run");
}

Result<std::string> JobFolder::read_done() const {
  return newest_run().and_then(
      [&](const std::string& run) { return os::read_secret(path_ / cat(run, ".done")); });
}
bool JobFolder::is_finished() const { return read_done().has_value(); }
Status JobFolder::finish(const std::string& run) const {
  return os::write_secret(path_ / cat(run, ".done"), "");
}

Status JobFolder::enter(const std::string& run) {
  const MutexLock lock(mutex_);
  exit_if_replaced();
  const bool has_claimed = std::exchange(run_, run).has_value();
  return has_claimed ? os::write_secret(path_ / "run", run) : Status{};
}

// The workers die with this process. After an orderly stop, the script would save its old model.
void JobFolder::exit_if_replaced() const {
  if (!is_replaced(run_, newest_run().value_or(""))) return;
  notify("the job has begun a newer run while this machine was silent, so this run ends");
  std::_Exit(to_int(ExitCode::Terminated));
}

bool JobFolder::has_other_hosts() {
  const auto now = std::chrono::steady_clock::now();
  std::error_code error;
  for (std::filesystem::directory_iterator file(own_.parent_path(), error), end; file != end;
       file.increment(error)) {
    // A file with an extension is still being written.
    if (file->path() != own_ && !file->path().has_extension()) others_.insert({*file, {"", now}});
  }
  for (auto& [file, seen] : others_) {
    const std::string text = os::read_secret(file).value_or(seen.text);
    if (text != seen.text) seen = {text, now, !seen.text.empty()};
    if (now - seen.since > lost_after_) std::filesystem::remove(file, error);
  }
  std::erase_if(others_, [&](auto& host) {
    return store::is_missing(host.first) || now - host.second.since > lost_after_;
  });
  return !others_.empty();
}

bool JobFolder::outlives_other_hosts() {
  const auto deadline = std::chrono::steady_clock::now() + 2 * lost_after_;
  while (has_other_hosts()) {
    if (std::chrono::steady_clock::now() > deadline) return false;
    if (os::await_stop_signal(std::chrono::milliseconds(250))) return false;
  }
  return true;
}

Result<std::vector<net::JoinToken>> JobFolder::keys() const {
  std::vector<net::JoinToken> keys;
  for (const auto& [file, seen] : others_) {
    for (const std::string_view word : split(seen.text, ' ')) {
      if (const auto key = net::parse_join_token(word); key && seen.has_changed)
        keys.push_back(*key);
    }
  }
  if (!keys.empty()) return keys;
  return fail(Code::NotFound, cat("no machine has shown itself in ", path_.string()),
              "name a folder that all machines share with --set run.dir=FOLDER");
}

// Each process writes before it looks again. So two that claim at once cannot both succeed.
Result<bool> JobFolder::claim() {
  const auto done = read_done();
  if (done) return false;
  if (done.error().code != Code::NotFound) return fail(done.error());
  if (const auto hosts = store::list_folder(own_.parent_path()); !hosts) return fail(hosts.error());
  if (const Status shown = publish({}); !shown) return fail(shown.error());
  if (!has_other_hosts() && !is_finished()) {
    const MutexLock lock(mutex_);
    run_ = newest_run().value_or("");
    return true;
  }
  leave();
  return false;
}

Status JobFolder::publish(const std::vector<net::JoinToken>& keys) {
  const MutexLock lock(mutex_);
  keys_.clear();
  for (const net::JoinToken& key : keys) keys_ += cat(" ", net::to_string(key));
  if (thread_.joinable()) return {};
  try {
    os::without_signals([&] { thread_ = std::jthread(std::bind_front(&JobFolder::beat, this)); });
  } catch (const std::system_error& error) {
    return fail(Code::Refused, cat("cannot start a thread: ", error.what()));
  }
  return os::write_secret(own_, "0");
}

void JobFolder::beat(const std::stop_token& stop) {
  const Duration pause = std::min<Duration>(lost_after_ / 4, std::chrono::seconds(1));
  for (std::uint64_t count = 1; !stop.stop_requested(); ++count) {
    std::string text;
    {
      const MutexLock lock(mutex_);
      Condition().wait_for(mutex_, stop, pause, [] { return false; });
      exit_if_replaced();
      text = cat(count, keys_);
    }
    (void)os::write_secret(own_, text);
  }
}

void JobFolder::leave() {
  thread_ = {};
  std::error_code error;
  std::filesystem::remove(own_, error);
}

}  // namespace paceline::launch
