#include "paceline/os/private_folder.h"

#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <vector>

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "paceline/base/text.h"

namespace paceline::os {
namespace {

constexpr std::string_view kInUse = ".sockets";  // Suffix of a folder once it is locked.

// Cleaners and job schedulers empty $TMPDIR while jobs run, and it may be on a network disk.
std::vector<std::string> temporary_places() {
  constexpr std::size_t kLongest = 48;  // The whole path of a socket has at most 103 bytes.
  std::vector<std::string> places{"/tmp", "/dev/shm"};
  const char* const own = std::getenv("TMPDIR");
  if (own != nullptr && own[0] == '/' && std::string_view(own).size() <= kLongest) {
    places.emplace_back(own);
  }
  return places;
}

Fd open_folder(const std::string& path) {
  return Fd(open(path.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
}

void remove_if_abandoned(const std::string& path) {
  const Fd folder = open_folder(path);
  struct stat status {};
  std::error_code error;
  if (fstat(folder.get(), &status) == 0 && status.st_uid == geteuid() &&
      flock(folder.get(), LOCK_EX | LOCK_NB) == 0) {
    std::filesystem::remove_all(path, error);
  }
}

}  // namespace

Result<std::unique_ptr<PrivateFolder>> PrivateFolder::make() {
  remove_abandoned();
  for (const std::string& place : temporary_places()) {
    std::string fresh = cat(place, "/paceline-XXXXXX");
    if (mkdtemp(fresh.data()) == nullptr) continue;
    const std::string path = cat(fresh, kInUse);
    Fd lock = open_folder(fresh);
    flock(lock.get(), LOCK_EX | LOCK_NB);  // Without locks, nobody removes it either.
    if (lock.is_open() && std::rename(fresh.c_str(), path.c_str()) == 0) {
      return std::unique_ptr<PrivateFolder>(new PrivateFolder(path, std::move(lock)));
    }
    rmdir(fresh.c_str());
  }
  return fail(Code::Refused, "cannot make a folder for the run's sockets in /tmp",
              "set TMPDIR to a short path where you may write");
}

void PrivateFolder::remove_abandoned() {
  for (const std::string& place : temporary_places()) {
    std::error_code error;
    for (std::filesystem::directory_iterator each(place, error), end; !error && each != end;
         each.increment(error)) {
      const std::string name = each->path().filename().string();
      if (name.starts_with("paceline-") && name.ends_with(kInUse))
        remove_if_abandoned(each->path());
    }
  }
}

PrivateFolder::~PrivateFolder() {
  std::error_code error;
  std::filesystem::remove_all(path_, error);
}

}  // namespace paceline::os
