#pragma once

#include <memory>
#include <string>
#include <utility>

#include "paceline/base/result.h"
#include "paceline/os/fd.h"

namespace paceline::os {

// A temporary folder that only this user can enter. Its path is short enough for the names of Unix
// sockets. The owner holds a lock on it, so that others can tell a folder that is in use from one
// that a killed process has left.
class PrivateFolder {
 public:
  static Result<std::unique_ptr<PrivateFolder>> make();
  // Removes this user's folders whose owner has died.
  static void remove_abandoned();

  ~PrivateFolder();  // Removes the folder with all its files.
  PrivateFolder(const PrivateFolder&) = delete;
  PrivateFolder& operator=(const PrivateFolder&) = delete;

  const std::string& path() const { return path_; }

 private:
  PrivateFolder(std::string path, Fd lock) : path_(std::move(path)), lock_(std::move(lock)) {}

  std::string path_;
  Fd lock_;
};

}  // namespace paceline::os
