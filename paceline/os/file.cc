#include "paceline/os/file.h"

#include <algorithm>
#include <cerrno>
#include <cstring>

#include <fcntl.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/os/spill.h"
#include "paceline/os/untrusted_path.h"

namespace paceline::os {

namespace fs = std::filesystem;

namespace {

// A program can restore the time of the last write, but not that of the last change.
std::string stamp_text(const struct stat& status) {
  return cat(status.st_ino, ":", status.st_size, ":", status.st_mtim.tv_sec, ".",
             status.st_mtim.tv_nsec, ":", status.st_ctim.tv_sec, ".", status.st_ctim.tv_nsec);
}

}  // namespace

Fd open_to_read(const fs::path& path) { return Fd(open(path.c_str(), O_RDONLY | O_CLOEXEC)); }

Fd open_to_append(const fs::path& path, Append how) {
  const int mode = how == Append::ToEmptied ? O_TRUNC : how == Append::ToEnd ? 0 : O_NONBLOCK;
  return Fd(
      open(path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_NOFOLLOW | O_CLOEXEC | mode, 0644));
}

bool try_lock(const Fd& file) {
  return flock(file.get(), LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK;
}

Fd open_in_memory() { return Fd(memfd_create("paceline-file", MFD_CLOEXEC)); }

std::size_t write_all(int fd, std::string_view bytes) {
  std::size_t written = 0;
  while (written < bytes.size()) {
    const ssize_t count = write(fd, bytes.data() + written, bytes.size() - written);
    if (count < 0 && errno != EINTR) break;
    if (count > 0) written += static_cast<std::size_t>(count);
  }
  return written;
}

std::uint64_t size_of(const Fd& file) {
  return static_cast<std::uint64_t>(std::max<off_t>(lseek(file.get(), 0, SEEK_END), 0));
}

void truncate(const Fd& file, std::uint64_t size) {
  (void)!ftruncate(file.get(), static_cast<off_t>(size));
}

bool sync_to_disk(std::FILE* file) { return fsync(fileno(file)) == 0; }
bool sync_to_disk(const fs::path& path) { return fsync(open_to_read(path).get()) == 0; }

void copy_file(const Fd& from, const fs::path& to) {
  struct stat status {};
  if (fstat(from.get(), &status) != 0) return;
  const std::string fresh = to.string() + ".restored";
  const Fd copy(open(fresh.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, status.st_mode));
  off_t copied = 0;
  while (sendfile(copy.get(), from.get(), &copied, 1U << 30U) > 0) {
  }
  std::error_code error;
  if (copied == status.st_size && fsync(copy.get()) == 0) fs::rename(fresh, to, error);
  fs::remove(fresh, error);
}

// In a container /proc may know this process by another number than getpid().
fs::path link_to(const Fd& file) {
  std::error_code error;
  const fs::path self = fs::canonical("/proc/self", error);
  return error ? fs::path() : self / "fd" / cat(file.get());
}

bool reopen(const Fd& fd, const fs::path& path) {
  return dup3(open_to_read(path).get(), fd.get(), O_CLOEXEC) >= 0;
}

Result<Payload> map_file(const std::string& path, Fd* opened) {
  if (auto ok = check_no_special_file(path); !ok) return fail(ok.error());
  Fd file = open_to_read(path);
  struct stat status {};
  const bool is_known = file.is_open() && fstat(file.get(), &status) == 0;
  if (!is_known && errno != ENOENT && errno != ENOTDIR) {
    return fail(Code::Refused, cat("the file cannot be read: ", std::strerror(errno)),
                "check its permissions and its disk, and try again", path);
  }
  if (!S_ISREG(status.st_mode)) {
    return fail(Code::NotFound, "there is no such file", "check the path", path);
  }
  const auto size = static_cast<std::size_t>(status.st_size);
  if (size == 0) return fail(Code::Corruption, "this file is empty", {}, path);
  Payload bytes = map_for_reading(file.get(), size);
  if (!bytes) return fail(Code::Refused, std::strerror(errno), {}, path);
  if (opened != nullptr) *opened = std::move(file);
  return bytes;
}

std::string stamp_of(const fs::path& path) {
  struct stat status {};
  return stat(path.c_str(), &status) == 0 ? stamp_text(status) : "";
}

std::string stamp_of(const Fd& file) {
  struct stat status {};
  return fstat(file.get(), &status) == 0 ? stamp_text(status) : "";
}

bool can_execute(const fs::path& path) { return access(path.c_str(), X_OK) == 0; }

}  // namespace paceline::os
