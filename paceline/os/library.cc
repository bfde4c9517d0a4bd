#include "paceline/os/library.h"

#include <filesystem>

#include <dlfcn.h>

namespace paceline::os {

Result<Library> Library::load(const std::string& name) {
  void* const handle = dlopen(name.c_str(), RTLD_NOW | RTLD_LOCAL);
  if (handle == nullptr) return fail(Code::NotFound, dlerror());
  return Library(handle);
}

void* Library::find(const char* symbol) const { return dlsym(handle_, symbol); }

std::string folder_of_library(const void* function) {
  Dl_info info{};
  if (dladdr(function, &info) == 0) return {};
  return std::filesystem::path(info.dli_fname).parent_path();
}

}  // namespace paceline::os
