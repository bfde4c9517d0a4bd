#pragma once

#include <filesystem>
#include <map>
#include <string>

#include "paceline/os/fd.h"
#include "paceline/store/run_folder.h"

namespace paceline::store {

// A FolderKeeper holds a run's folder open while the run lasts. It follows the folder if somebody
// moves it, and makes it again at its first place if somebody deletes it. The run's other processes
// find the folder through RunFolder::link.
class FolderKeeper {
 public:
  explicit FolderKeeper(const RunFolder& folder);

  RunFolder folder() const { return first_.now(); }

  // Keeps a file below the folder open, so that restore() can write it again.
  void hold(const std::filesystem::path& file);
  // Makes the folder and the held files again if they are missing.
  void restore();
  // Restores a deleted folder. Call it often. Returns a sentence for the user if the folder was
  // moved or made again since the last call.
  std::string watch();

 private:
  bool is_deleted() const;

  RunFolder first_;
  std::filesystem::path told_;  // The place that the user knows.
  bool is_remade_ = false;      // The folder was made again, and the user does not know yet.
  os::Fd open_;
  std::map<std::filesystem::path, os::Fd> held_;  // By path relative to the folder.
};

}  // namespace paceline::store
