#pragma once

#include <chrono>
#include <filesystem>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"

// The processes of a run write its files, and other commands read them, during the run or long
// after it. This file names them for both sides. Its functions replace a file in one step, so that
// no reader sees half of it. They also tell a missing file from an unreadable one, so that a
// failing disk does not look like a new run.
namespace paceline::store {

// A RunFolder names the files of one run. docs/reference/json.md describes them.
struct RunFolder {
  std::filesystem::path path;
  // A link that leads to the folder wherever it is, while the run lasts (FolderKeeper).
  std::filesystem::path link = {};

  // Returns the folder at its present place. That is `path` unless somebody has moved the folder.
  RunFolder now() const;
  // Returns the folder under a name that stays valid, but that users cannot read.
  RunFolder through_link() const { return {link.empty() ? path : link}; }

  std::string name() const { return path.filename().string(); }
  std::filesystem::path config() const { return path / "config.toml"; }
  std::filesystem::path action_token() const { return path / "action-token"; }
  std::filesystem::path summary() const { return path / "summary.json"; }
  std::filesystem::path metrics() const { return path / "metrics.jsonl"; }
  std::filesystem::path decisions() const { return path / "decisions.jsonl"; }
  std::filesystem::path history() const { return path / "history.json"; }
  std::filesystem::path tensorboard() const { return path / "tensorboard"; }
  std::filesystem::path report() const { return path / "report.html"; }
  std::filesystem::path checkpoints() const { return path / "checkpoints"; }
  std::filesystem::path best_model() const { return checkpoints() / "best.safetensors"; }
  std::filesystem::path initial_model() const { return path / "initial.safetensors"; }
  // A host's first worker writes its model here if it ends before the run, or loses the leader.
  std::filesystem::path cached_model() const { return path / "cached-model"; }
  // Holds the net::JoinToken while the run lasts.
  std::filesystem::path join_token() const { return path / "join-token"; }
  std::filesystem::path log(NodeId node) const;  // logs/worker-2.log, logs/coordinator-0.log
};

// Says which files a run has left in its folder.
struct SavedFiles {
  std::string model;    // File name in checkpoints/. Empty if no model was saved.
  std::string problem;  // Why no model was saved.
  std::map<std::string, std::uint64_t> left_out;  // Number of lines that each file lacks.
  bool is_complete = false;  // The model is the result of a run that reached its end.
  // Folder that holds the model if the run's own could not be written. Usually empty.
  std::string elsewhere = {};
  std::string older = {};  // The newest file in checkpoints/, if no model was saved.
};

// Makes runs/20261130-214501-elastic_bsp-1 (time in UTC, policy, seed) with its sub-folders and
// config.toml, and points runs/latest at it. A name that is taken gets ".2", ".3" and so on.
// Returns Code::Refused if the machine refuses. A follower names the leader's run in `follows`. If
// that run's folder is here too, as on a shared disk, it stays the latest. With `is_aside` the
// folder lies in runs/others, so that a job of many processes is listed once.
Result<RunFolder> make_run_folder(const RunSpec& config, std::chrono::system_clock::time_point now,
                                  const std::string& follows = {}, bool is_aside = false);
// Points `latest` at the folder of a host that has begun to lead, unless it names a later run.
void take_latest(const std::filesystem::path& dir, const RunFolder& run);
// Returns the name that all hosts of a run know it by: that of the first host's folder.
std::string name_of_run(const RunFolder& folder);
// Returns the folders below `dir`, and those that lie aside.
Result<std::vector<RunFolder>> list_host_folders(const std::filesystem::path& dir);
// Returns `run`, and then the folders of the run's other hosts, if they share the disk.
Result<std::vector<RunFolder>> folders_of_run(const RunFolder& run);

// Makes the folder with its sub-folders, as far as they are missing. Only the user can open a
// new folder, because it will hold the model and the keys.
Status make_sub_folders(const RunFolder& run);
// Says that a folder below run.dir cannot be made.
tl::unexpected<Error> no_folder(const std::filesystem::path& path, const std::error_code& error);

// Returns the path as it is seen from any working directory. Links are not resolved.
std::string absolute_path(const std::filesystem::path& path);

// Writes a file whole or not at all, by renaming a temporary file. It refuses a link.
Status write_file(const std::filesystem::path& path, std::string_view content);
// Reads up to 256 MiB, with the errors of os::read_at_most().
Result<std::string> read_file(const std::filesystem::path& path);
// Returns true only if the disk says that nothing is there, and false after an error.
bool is_missing(const std::filesystem::path& path);
// A missing folder counts as empty. Returns Code::Refused if the folder cannot be read.
Result<std::vector<std::filesystem::path>> list_folder(const std::filesystem::path& folder);

// Returns the runs below `dir`, the oldest first. A missing folder has none.
Result<std::vector<RunFolder>> list_runs(const std::filesystem::path& dir);
// `run` is a name below `dir`, the path of a run's folder, or "latest".
Result<RunFolder> find_run(const std::filesystem::path& dir, const std::string& run);

}  // namespace paceline::store
