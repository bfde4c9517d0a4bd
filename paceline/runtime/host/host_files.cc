#include "paceline/runtime/host/host_files.h"

#include <algorithm>
#include <fstream>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

constexpr std::size_t kMaxLog = 32U << 20U;  // bytes
constexpr std::size_t kLogKept = 1U << 20U;  // Bytes kept at each end of a log.

// Takes the middle out of a log that has grown too long. Returns how many lines it had. A line that
// is written at this very moment may be lost with it.
std::uint64_t shorten(const std::filesystem::path& path) {
  std::error_code error;
  if (std::filesystem::file_size(path, error) < kMaxLog || error) return 0;
  const auto text = os::read_at_most(path, UINT64_MAX);
  if (!text || text->size() < kMaxLog) return 0;
  // A progress bar may never end its line. Then find() gives npos, and npos + 1 is 0.
  const std::size_t tail = text->size() - kLogKept;
  const std::size_t begin = text->rfind('\n', kLogKept) + 1;
  const std::size_t end = tail + (text->substr(tail, kLogKept / 2).find('\n') + 1);
  const std::string_view middle = std::string_view(*text).substr(begin, end - begin);
  const auto lines = static_cast<std::uint64_t>(std::ranges::count(middle, '\n'));
  // The writers append, so they go on at the new end.
  std::filesystem::resize_file(path, begin, error);
  std::ofstream(path, std::ios::app) << "--- " << lines << " lines are left out here ---\n"
                                     << std::string_view(*text).substr(end);
  return lines;
}

std::string process_list(const std::vector<Children::Listed>& children, std::int64_t epoch) {
  const auto list = monitoring::list_of(children, [](const auto& child) -> monitoring::Json {
    return {{"role", to_string(child.node.role)}, {"rank", child.node.index}, {"pid", child.pid}};
  });
  return monitoring::Json{{"epoch_nanoseconds", epoch}, {"processes", list}}.dump(1) + "\n";
}

}  // namespace

Status HostFiles::write_access(const net::JoinToken& key, const std::string& outside) {
  return write_join_token(folder(), key, outside).map([&] { keeper_.hold(folder().join_token()); });
}

Status HostFiles::write_owner_key(const net::Identity& owner) {
  const std::filesystem::path file = owner_key_file(folder());
  return os::write_secret(file, cat(owner.secret(), "\n")).map([&] { keeper_.hold(file); });
}

void HostFiles::remove_access() {
  std::error_code error;
  std::filesystem::remove(folder().join_token(), error);
}

void HostFiles::write_soon(const std::string& name, std::string content) {
  const std::filesystem::path file = folder().through_link().path / name;
  {
    const MutexLock lock(mutex_);
    if (!unwritten_.insert_or_assign(file, std::move(content)).second) return;
  }
  thread_.submit([this, file] {
    std::string newest;
    {
      const MutexLock lock(mutex_);
      newest = std::move(unwritten_.extract(file).mapped());
    }
    (void)store::write_file(file, newest);
  });
}

void HostFiles::shorten_soon(std::vector<std::filesystem::path> logs) {
  if (!thread_.idle()) return;
  thread_.submit([this, logs = std::move(logs)] {
    for (const std::filesystem::path& log : logs) log_lines_left_out_ += shorten(log);
  });
}

// Each join changes the map twice, and each host would write all versions of it. So a large run
// leaves a pause between two writes.
void HostFiles::write_map(const View& view, Time now, bool is_last) {
  constexpr std::size_t kHostsPerSecondOfPause = 16;
  if (is_map_written_ || (now < map_due_ && !is_last)) return;
  write_soon("map.json", monitoring::json_line(view.map_json()) + "\n");
  is_map_written_ = true;
  map_due_ = now + std::chrono::seconds(view.map->hosts.size() / kHostsPerSecondOfPause);
}

void HostFiles::follow(const Children& children, std::int64_t epoch, Time now) {
  constexpr Duration kLookAtLogs = std::chrono::seconds(10);
  const std::vector<Children::Listed> all = children.list();
  // Whoever waits for the file expects the workers in it, and they start after the coordinator.
  const auto is_worker = [](const auto& child) { return child.node.role == Role::Worker; };
  const bool has_begun = !listed_.empty() || std::ranges::any_of(all, is_worker);
  if (std::string list = process_list(all, epoch); has_begun && list != listed_ && !all.empty()) {
    listed_ = std::move(list);
    write_processes();
  }
  if (std::exchange(followed_, now) / kLookAtLogs == now / kLookAtLogs) return;
  std::vector<std::filesystem::path> logs;
  for (const Children::Listed& child : all) logs.push_back(children.log_of(child.node));
  shorten_soon(std::move(logs));
}

void HostFiles::write_processes() {
  if (!listed_.empty()) write_soon("processes.json", listed_);
}

// The run may last long after it has saved, and somebody may delete its folder meanwhile.
void HostFiles::note(store::SavedFiles saved) {
  if (has_model() && saved.model.empty()) return;
  saved_ = std::move(saved);
  if (!has_model() || !saved_.elsewhere.empty()) return;
  for (const char* const part : store::kCheckpointParts) {
    keeper_.hold((folder().checkpoints() / saved_.model).replace_extension(part));
  }
}

// The disk decides what is saved, because a coordinator may end between writing and saying so.
void HostFiles::revoke_final() {
  const std::filesystem::path place =
      (saved_.elsewhere.empty() ? folder() : store::RunFolder{saved_.elsewhere}).checkpoints();
  for (const char* part : store::kCheckpointParts) {
    std::error_code error;
    std::filesystem::rename(place / cat("final", part), place / cat("last", part), error);
    if (error) return;
    saved_.model = "last.safetensors";
    saved_.is_complete = false;
  }
}

HostFiles::Found HostFiles::look_for_the_model(const std::string& why_none) {
  Found found{saved_};
  store::SavedFiles& saved = found.saved;
  saved.left_out["logs"] = log_lines_left_out_;
  if (!saved.elsewhere.empty()) return found;
  const std::filesystem::path checkpoints = folder().checkpoints();
  if (has_model() && !store::is_missing(checkpoints / saved.model)) return found;
  if (!std::exchange(saved.model, {}).empty()) {
    saved.problem = "somebody has deleted its file";
    found.is_result_deleted = saved.is_complete;
  }
  const std::string newest = store::newest_checkpoint(checkpoints);
  const bool is_last = newest == "final" || newest == "last";
  if (!newest.empty()) (is_last ? saved.model : saved.older) = newest + ".safetensors";
  saved.is_complete = newest == "final";
  if (saved.problem.empty()) saved.problem = why_none;
  return found;
}

}  // namespace paceline::runtime
