#include "paceline/store/folder_keeper.h"

#include <utility>

#include <fcntl.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

#include "paceline/base/text.h"

namespace paceline::store {
namespace {

namespace fs = std::filesystem;

net::Fd open_to_read(const fs::path& path) {
  return net::Fd(open(path.c_str(), O_RDONLY | O_CLOEXEC));
}

// Writes the copy whole or not at all. The copy gets the same permissions.
void copy_to(const net::Fd& from, const fs::path& to) {
  struct stat status {};
  if (fstat(from.get(), &status) != 0) return;
  const std::string fresh = to.string() + ".restored";
  const net::Fd copy(open(fresh.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, status.st_mode));
  off_t copied = 0;
  while (sendfile(copy.get(), from.get(), &copied, 1U << 30U) > 0) {
  }
  std::error_code error;
  if (copied == status.st_size && fsync(copy.get()) == 0) fs::rename(fresh, to, error);
  fs::remove(fresh, error);
}

}  // namespace

FolderKeeper::FolderKeeper(const RunFolder& folder)
    : first_{folder.path}, told_(folder.path), open_(open_to_read(folder.path)) {
  std::error_code error;
  // In a container /proc may know this process by another number than getpid().
  const fs::path link = fs::canonical("/proc/self", error) / "fd" / cat(open_.get());
  if (fs::equivalent(link, folder.path, error)) first_.link = link;
  hold(folder.config());
}

void FolderKeeper::hold(const fs::path& file) {
  net::Fd held = open_to_read(file);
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
    if (!fs::exists(now.path / name, error)) copy_to(file, now.path / name);
  }
  if (!was_deleted) return;
  // The descriptor keeps its number, so the link leads to the new folder.
  is_remade_ = dup3(open_to_read(now.path).get(), open_.get(), O_CLOEXEC) >= 0;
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
