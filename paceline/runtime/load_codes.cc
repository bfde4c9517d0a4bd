#include "paceline/runtime/load_codes.h"

#include <filesystem>

#include <dlfcn.h>

#include "paceline/base/text.h"
#include "paceline/runtime/process.h"

namespace paceline::runtime {
namespace {

constexpr const char* kFile = "libpaceline_codes.so";
constexpr const char* kEntry = "paceline_codes";  // extern "C" const core::CodeLibrary*()

}  // namespace

std::string find_codes() {
  for (const char* folder : {"", "../lib/", "../lib/paceline/"}) {
    const std::string path = cat(program_folder(), "/", folder, kFile);
    std::error_code error;
    if (std::filesystem::exists(path, error)) return path;
  }
  return {};
}

Result<const core::CodeLibrary*> load_codes(const std::string& file) {
  static const core::CodeLibrary* loaded = nullptr;
  if (loaded != nullptr) return loaded;
  const std::string path = file.empty() ? find_codes() : file;
  if (path.empty()) {
    return fail(Code::Refused, cat("gradient codes need ", kFile, ", which is not installed"),
                "build the target paceline_codes, or set code.scheme = \"none\"");
  }
  void* library = dlopen(path.c_str(), RTLD_NOW | RTLD_LOCAL);
  void* entry = library == nullptr ? nullptr : dlsym(library, kEntry);
  if (entry == nullptr) {
    return fail(Code::Refused, cat("cannot load the gradient codes: ", dlerror()),
                "build the target paceline_codes again");
  }
  loaded = reinterpret_cast<const core::CodeLibrary* (*)()>(entry)();
  return loaded;
}

}  // namespace paceline::runtime
