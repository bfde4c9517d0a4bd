#include "paceline/os/secret_file.h"

#include <cerrno>
#include <cstdio>
#include <cstring>

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/os/fd.h"

namespace paceline::os {

Status write_secret(const std::filesystem::path& path, std::string_view secret) {
  std::string fresh = path.string() + ".XXXXXX";
  const Fd file(mkostemp(fresh.data(), O_CLOEXEC));
  if (file.is_open() && ::write(file.get(), secret.data(), secret.size()) == std::ssize(secret) &&
      std::rename(fresh.c_str(), path.c_str()) == 0) {
    return {};
  }
  const std::string why = std::strerror(errno);
  if (file.is_open()) unlink(fresh.c_str());
  return fail(Code::Refused, cat("the file cannot be written: ", why),
              "check the free disk space and the folder's permissions", path.string());
}

Result<std::string> read_secret(const std::filesystem::path& path) {
  constexpr std::size_t kMaxSecret = 1U << 16U;
  const Fd file(open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK));
  if (!file.is_open() && errno == ENOENT) {
    return fail(Code::NotFound, "there is no such file", "check the path", path.string());
  }
  struct stat about {};
  std::string secret(kMaxSecret, '\0');
  const bool is_own = file.is_open() && fstat(file.get(), &about) == 0 && about.st_uid == geteuid();
  const ssize_t size = is_own ? ::read(file.get(), secret.data(), secret.size()) : -1;
  if (size < 0 && (is_own || !file.is_open()) && errno != EACCES && errno != ELOOP) {
    return fail(Code::Refused, cat("the file cannot be read: ", std::strerror(errno)),
                "check its disk, and try again", path.string());
  }
  if (size < 0) {
    return fail(Code::Refused, "this is not a file that you own",
                "remove it, or set run.dir to a folder of your own", path.string());
  }
  secret.resize(static_cast<std::size_t>(size));
  return secret;
}

bool parent_shows(std::string_view secret) {
  const auto line = read_secret(cat("/proc/", getppid(), "/cmdline"));
  return line && line->find(secret) != std::string::npos;
}

bool make_secret_folder(const std::filesystem::path& path, std::error_code& error) {
  std::filesystem::create_directories(path.parent_path(), error);
  const bool is_new = mkdir(path.c_str(), S_IRWXU) == 0;
  error.assign(is_new || errno == EEXIST ? 0 : errno, std::generic_category());
  if (is_new) (void)write_secret(path / ".gitignore", "*\n");
  return is_new;
}

Result<std::filesystem::path> follow_own_links(std::filesystem::path path) {
  constexpr int kMaxLinks = 40;
  std::error_code error;
  for (int i = 0; i < kMaxLinks && !error; ++i) {
    struct stat about {};
    if (lstat(path.c_str(), &about) != 0 || !S_ISLNK(about.st_mode)) return path;
    if (about.st_uid != geteuid() && about.st_uid != 0) break;
    path = path.parent_path() / std::filesystem::read_symlink(path, error);
  }
  return fail(Code::Refused, "this link is another user's, or leads to itself",
              "remove it, or name another file", path.string());
}

}  // namespace paceline::os
