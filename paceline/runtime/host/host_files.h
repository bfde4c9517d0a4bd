#pragma once

#include <atomic>
#include <cstdint>
#include <filesystem>
#include <map>
#include <string>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/runtime/client/control.h"
#include "paceline/runtime/compute.h"
#include "paceline/runtime/host/children.h"
#include "paceline/runtime/host/view.h"
#include "paceline/store/folder_keeper.h"

namespace paceline::runtime {

// Keeps a host's run folder. What repeats or takes long happens on a thread of its own, because the
// folder may be on a slow network disk.
class HostFiles {
 public:
  explicit HostFiles(const store::RunFolder& folder) : keeper_(folder) {}

  store::RunFolder folder() const { return keeper_.folder(); }
  void restore() { keeper_.restore(); }  // See store::FolderKeeper.
  std::string watch() { return keeper_.watch(); }

  // These write at once, and write the file again if somebody deletes the folder.
  Status write_access(const net::JoinToken& key, const std::string& outside);
  Status write_owner_key(const net::Identity& owner);
  void remove_access();

  // The run does not depend on these files. A newer content replaces one that still waits.
  void write_soon(const std::string& name, std::string content) PACELINE_EXCLUDES(mutex_);
  // Takes the middle out of the logs that have grown too long.
  void shorten_soon(std::vector<std::filesystem::path> logs);
  void map_changed() { is_map_written_ = false; }
  void write_map(const View& view, Time now, bool is_last);  // If it has changed, and is due.
  // Keeps processes.json up to date, and the children's logs short. See Job::epoch.
  void follow(const Children& children, std::int64_t epoch, Time now);
  void write_processes();  // Call it when the folder was replaced.
  void flush() { thread_.flush(std::chrono::seconds(10)); }

  void note(store::SavedFiles saved);  // Records a coordinator's report.
  bool has_model() const { return !saved_.model.empty(); }
  struct Found {
    store::SavedFiles saved;
    bool is_result_deleted = false;  // The run was complete, and somebody has deleted its model.
  };
  // Call it after all children have ended.
  Found look_for_the_model(const std::string& why_none);
  void revoke_final();  // Renames the checkpoint `final` to `last`.

 private:
  store::FolderKeeper keeper_;
  store::SavedFiles saved_;
  bool is_map_written_ = true;
  Time map_due_{};      // Earliest time to write map.json again.
  std::string listed_;  // Content of processes.json.
  Time followed_{};
  std::atomic<std::uint64_t> log_lines_left_out_ = 0;
  Mutex mutex_;
  std::map<std::filesystem::path, std::string> unwritten_ PACELINE_GUARDED_BY(mutex_);
  ComputeThread thread_;
};

}  // namespace paceline::runtime
