#include "paceline/store/run_folder.h"

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <ctime>
#include <system_error>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/self.h"
#include "paceline/os/untrusted_path.h"

namespace paceline::store {
namespace {

namespace fs = std::filesystem;

constexpr int kNameTries = 1000;
constexpr const char* kCheckAccess = "check its permissions and its disk, and try again";
constexpr const char* kAside = "others";
constexpr const char* kFollows = "follows";  // This file names the run that a host has joined.

tl::unexpected<Error> refused(const fs::path& path, std::string_view what, std::string fix) {
  return fail(Code::Refused, std::string(what), std::move(fix), path.string());
}

std::string stamp(std::chrono::system_clock::time_point now) {
  const std::time_t seconds = std::chrono::system_clock::to_time_t(now);
  std::tm utc{};
  gmtime_r(&seconds, &utc);
  std::array<char, 32> text{};
  const std::size_t size = std::strftime(text.data(), text.size(), "%Y%m%d-%H%M%S", &utc);
  return {text.data(), size};
}

Status make_parent(const fs::path& dir) {
  std::error_code error;
  for (fs::path above = dir; above.has_relative_path(); above = above.parent_path()) {
    if (!fs::exists(above, error)) continue;
    if (fs::is_directory(above, error)) break;
    return refused(above, "this is a file, and a folder for runs is needed",
                   "set run.dir to another folder, or move the file away");
  }
  fs::create_directories(dir, error);
  return error ? no_folder(dir, error) : Status{};
}

// A folder that cannot be read may be a run, unless it is another user's.
bool is_run(const fs::path& path) {
  std::error_code error;
  if (fs::exists(path / "config.toml", error)) return true;
  return error && error != std::errc::permission_denied && fs::is_directory(path, error);
}

// A run may have lost its config.toml. Its name still begins with its date and time.
bool is_link_to_run(const fs::path& link) {
  constexpr std::size_t kStampSize = 16;  // As in "20261130-214501-".
  std::error_code error;
  const std::string name = fs::read_symlink(link, error).filename();
  const bool has_stamp =
      name.size() > kStampSize && name.find_first_not_of("0123456789-") >= kStampSize;
  return !error && (has_stamp || is_run(link));
}

// Points `latest` at the run. A failure is not an error, because some file systems have no links.
// `dir` may lead to any folder of the user, where `latest` may mean something else.
void point_latest(const fs::path& dir, const fs::path& run) {
  std::error_code error;
  const fs::path link = dir / "latest";
  if (fs::exists(link, error) && !is_link_to_run(link)) return;
  const fs::path fresh = dir / cat(".latest.", os::process_id());
  fs::remove(fresh, error);
  fs::create_symlink(run.lexically_relative(dir), fresh, error);
  if (!error) fs::rename(fresh, link, error);
}

}  // namespace

std::string name_of_run(const RunFolder& folder) {
  return os::read_secret(folder.path / kFollows).value_or(folder.name());
}

RunFolder RunFolder::now() const {
  std::error_code error;
  if (link.empty() || fs::equivalent(link, path, error)) return *this;
  const fs::path moved = fs::read_symlink(link, error);
  return {fs::equivalent(link, moved, error) ? moved : path, link};
}

fs::path RunFolder::log(NodeId node) const {
  return path / "logs" / cat(to_string(node.role), "-", node.index, ".log");
}

Result<RunFolder> make_run_folder(const RunSpec& config, std::chrono::system_clock::time_point now,
                                  const std::string& follows, bool is_aside) {
  fs::path dir = config.run.dir;
  if (is_aside) {
    dir /= kAside;
    if (auto ok = os::check_no_link(dir); !ok) return fail(ok.error());
  }
  if (auto ok = make_parent(dir); !ok) return fail(ok.error());
  const std::string_view policy =
      config.is_lockstep() ? "lockstep" : split(config.sync.policy, ':').front();
  const std::string name = cat(stamp(now), "-", policy, "-", config.run.seed);
  RunFolder run;
  for (int i = 1; i <= kNameTries; ++i) {
    run.path = dir / (i == 1 ? name : cat(name, ".", i));
    std::error_code error;
    if (os::make_secret_folder(run.path, error)) break;  // Only one process can create it.
    if (error) return no_folder(run.path, error);
    if (i == kNameTries)
      return refused(run.path, "all names for this second are taken", "try again");
  }
  if (auto ok = make_sub_folders(run); !ok) return fail(ok.error());
  if (auto ok = write_file(run.config(), to_toml(config)); !ok) return fail(ok.error());
  if (!follows.empty()) {
    if (auto ok = os::write_secret(run.path / kFollows, follows); !ok) return fail(ok.error());
  }
  if (follows.empty() || run.name() == follows || !is_run(dir / follows))
    point_latest(dir, run.path);
  return run;
}

void take_latest(const fs::path& dir, const RunFolder& run) {
  const auto latest = find_run(dir, "latest");
  if (is_run(run.path) && (!latest || name_of_run(*latest) <= name_of_run(run)))
    point_latest(dir, run.path);
}

Result<std::vector<RunFolder>> list_host_folders(const fs::path& dir) {
  std::vector<RunFolder> folders;
  for (const fs::path& place : {dir, dir / kAside}) {
    const auto runs = list_runs(place);
    if (!runs && runs.error().code == Code::Refused) return runs;
    if (runs) folders.insert(folders.end(), runs->begin(), runs->end());
  }
  return folders;
}

Result<std::vector<RunFolder>> folders_of_run(const RunFolder& run) {
  fs::path dir = run.path.parent_path();
  if (dir.filename() == kAside) dir = dir.parent_path();
  // Runs that began on different disks may have the same name.
  const auto id = [](const RunFolder& folder) {
    return read_run_spec(folder.config()).value_or(RunSpec{}).run.id;
  };
  const std::string name = name_of_run(run);
  std::vector<RunFolder> folders{run};
  const auto others = list_host_folders(dir);
  if (!others) return others;
  for (const RunFolder& other : *others) {
    const auto follows = read_file(other.path / kFollows);
    if (!follows && follows.error().code == Code::Refused) return fail(follows.error());
    if (other.path == run.path || name_of_run(other) != name) continue;
    if (const auto config = read_file(other.config()); !config) return fail(config.error());
    if (id(other) == id(run)) folders.push_back(other);
  }
  return folders;
}

tl::unexpected<Error> no_folder(const fs::path& path, const std::error_code& error) {
  return refused(path, cat("this folder cannot be made: ", error.message()),
                 "set run.dir to a folder that you may write to");
}

Status make_sub_folders(const RunFolder& run) {
  std::error_code error;
  os::make_secret_folder(run.path, error);
  for (const char* sub : {"logs", "checkpoints"}) {
    if (!error) fs::create_directory(run.path / sub, error);
    if (error) return no_folder(run.path / sub, error);
  }
  return {};
}

std::string absolute_path(const fs::path& path) {
  std::error_code error;
  const fs::path absolute = fs::absolute(path, error);
  return error ? path : absolute;
}

Status write_file(const fs::path& path, std::string_view content) {
  // The rename below follows no link. But it would replace a link, a device or a pipe.
  if (auto ok = os::check_no_link(path); !ok) return ok;
  std::error_code unknown;
  if (const auto there = fs::status(path, unknown);
      fs::exists(there) && !fs::is_regular_file(there)) {
    return refused(path, "this path exists, and is not a file", "name another");
  }
  const fs::path fresh = path.string() + ".paceline-new";  // NAME.new may be the user's.
  const auto failed = [&](std::string_view what) {
    const std::string why = std::strerror(errno);
    std::error_code error;
    fs::remove(fresh, error);
    return refused(path, cat(what, ": ", why),
                   "check the free disk space and the folder's permissions");
  };
  fs::remove(fresh, unknown);
  std::FILE* const file = std::fopen(fresh.c_str(), "wxe");  // "x" follows no link.
  if (file == nullptr) return failed("the file cannot be written");
  const bool is_whole = os::write_all(fileno(file), content) == content.size();
  if (std::fclose(file) != 0 || !is_whole) return failed("the file cannot be written");
  if (std::rename(fresh.c_str(), path.c_str()) != 0)
    return failed("the file cannot be put in place");
  return {};
}

Result<std::string> read_file(const fs::path& path) {
  // The limit of decisions.jsonl and of JSON files.
  constexpr std::uint64_t kMaxBytes = 256U << 20U;
  return os::read_at_most(path, kMaxBytes);
}

bool is_missing(const fs::path& path) {
  std::error_code error;
  return fs::status(path, error).type() == fs::file_type::not_found;
}

Result<std::vector<fs::path>> list_folder(const fs::path& folder) {
  std::vector<fs::path> paths;
  std::error_code error;
  for (fs::directory_iterator each(folder, error), end; each != end; each.increment(error))
    paths.push_back(each->path());
  if (!error || error == std::errc::no_such_file_or_directory ||
      error == std::errc::not_a_directory)
    return paths;
  return refused(folder, cat("the folder cannot be read: ", error.message()), kCheckAccess);
}

Result<std::vector<RunFolder>> list_runs(const fs::path& dir) {
  std::error_code error;
  if (fs::exists(dir, error) && !fs::is_directory(dir, error)) {
    return invalid("this is not a folder", "give the folder of runs: --dir runs", dir.string());
  }
  const auto paths = list_folder(dir);
  if (!paths) return fail(paths.error());
  std::vector<RunFolder> runs;
  for (const fs::path& path : *paths) {
    if (!fs::is_symlink(path, error) && is_run(path)) runs.push_back({path});
  }
  std::ranges::sort(runs, {}, &RunFolder::path);
  return runs;
}

Result<RunFolder> find_run(const fs::path& dir, const std::string& run) {
  std::error_code error;
  for (fs::path path : {dir / run, fs::path(run)}) {
    if (run.empty() || !is_run(path)) continue;
    if (fs::is_symlink(path, error)) path = path.parent_path() / fs::read_symlink(path, error);
    if (path.filename().empty()) path = path.parent_path();  // The path ends with a slash.
    return RunFolder{path};
  }
  const auto runs = list_runs(dir);
  if (!runs) return fail(runs.error());
  std::vector<std::string> names;
  for (const RunFolder& known : *runs) names.push_back(known.name());
  const std::string meant = nearest(run, names);
  const std::string fix = names.empty()
                              ? "make one: paceline run SCRIPT.py, or paceline train CONFIG.toml"
                          : meant.empty() ? cat("see: paceline runs --dir ", dir.string())
                                          : cat("did you mean ", meant, "?");
  return fail(Code::NotFound, cat("there is no run '", run, "' below ", dir.string()), fix, run);
}

}  // namespace paceline::store
