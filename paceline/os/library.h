#pragma once

#include <string>

#include "paceline/base/result.h"

namespace paceline::os {

// A shared library that is loaded at run time. It stays loaded until the process ends.
class Library {
 public:
  // `name` is a path, or a file name that the system looks for.
  static Result<Library> load(const std::string& name);

  void* find(const char* symbol) const;  // Null if the library lacks it.

 private:
  explicit Library(void* handle) : handle_(handle) {}

  void* handle_;
};

// Returns the folder of the loaded library that has this function, or an empty text.
std::string folder_of_library(const void* function);

}  // namespace paceline::os
