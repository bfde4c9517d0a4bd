#include "paceline/store/folder_keeper.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/os/file.h"

namespace paceline::store {

namespace fs = std::filesystem;

FolderKeeper::FolderKeeper(const RunFolder& folder)
    : first_{folder.path}, told_(folder.path), open_(os::open_to_read(folder.path)) {
  std::error_code error;
  const fs::path link = os::link_to(open_);
  if (fs::equivalent(link, folder.path, error)) first_.link = link;
  hold(folder.config());
}

void FolderKeeper::hold(const fs::path& file) {
  os::Fd held = os::open_to_read(file);
  if (held.is_open()) held_[file.lexically_relative(folder().path)] = std::move(held);
}

bool FolderKeeper::is_deleted() const {
  std::error_code error;
  return !fs::equivalent(folder().path, first_.through_link().path, error);
}

void FolderKeeper::restore() {
  const bool was_deleted = is_deleted();
  const RunFolder now = folder();
  if (!make_sub_folders(now)) return;
  std::error_code error;
  for (const auto& [name, file] : held_) {
    if (is_missing(now.path / name)) os::copy_file(file, now.path / name);
  }
  if (!was_deleted) return;
  // The descriptor keeps its number, so the link leads to the new folder.
  is_remade_ = os::reopen(open_, now.path);
  const fs::path latest = now.path.parent_path() / "latest";
  if (!fs::exists(latest, error)) fs::create_symlink(now.name(), latest, error);
}

std::string FolderKeeper::watch() {
  if (is_deleted()) restore();
  const fs::path path = folder().path;
  const bool has_moved = std::exchange(told_, path) != path;
  if (std::exchange(is_remade_, false)) {
    return cat("the run's folder was deleted with its logs and checkpoints; the run has made ",
               path.string(), " again");
  }
  return has_moved ? cat("the run's folder is now ", path.string()) : "";
}

}  // namespace paceline::store
