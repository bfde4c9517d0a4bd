#include "paceline/os/library.h"

#include <dlfcn.h>

namespace paceline::os {

Result<Library> Library::load(const std::string& name) {
  void* const handle = dlopen(name.c_str(), RTLD_NOW | RTLD_LOCAL);
  if (handle == nullptr) return fail(Code::NotFound, dlerror());
  return Library(handle);
}

void* Library::find(const char* symbol) const { return dlsym(handle_, symbol); }

}  // namespace paceline::os
