// NVRTC's functions. The binary of a program is its source.

#include <algorithm>
#include <fstream>
#include <iterator>
#include <string>
#include <vector>

#include <dlfcn.h>

namespace {

// A copy of this library knows the architectures in the file beside it.
std::vector<int> architectures() {
  Dl_info library{};
  dladdr(reinterpret_cast<void*>(architectures), &library);
  std::ifstream file(std::string(library.dli_fname) + ".architectures");
  if (!file) return {10};
  return {std::istream_iterator<int>(file), std::istream_iterator<int>()};
}

}  // namespace

extern "C" {

int stand_in_call(const char* function);  // driver.cc

// NOLINTBEGIN(readability-identifier-naming)
int nvrtcVersion(int* major, int* minor) {
  *major = 20;
  *minor = 0;
  return stand_in_call(__func__);
}

int nvrtcGetNumSupportedArchs(int* count) {
  *count = static_cast<int>(architectures().size());
  return stand_in_call(__func__);
}

int nvrtcGetSupportedArchs(int* list) {
  std::ranges::copy(architectures(), list);
  return stand_in_call(__func__);
}

int nvrtcCreateProgram(std::string** program, const char* source, const char* /*name*/,
                       int /*count*/, const char* const* /*headers*/,
                       const char* const* /*names*/) {
  const int error = stand_in_call(__func__);
  if (error == 0) *program = new std::string(source);
  return error;
}

int nvrtcCompileProgram(std::string* /*program*/, int count, const char* const* flags) {
  constexpr int kInvalidOption = 5;
  const bool knows_target = std::ranges::any_of(architectures(), [&](int known) {
    return std::count(flags, flags + count, "--gpu-architecture=sm_" + std::to_string(known)) > 0;
  });
  return knows_target ? stand_in_call(__func__) : kInvalidOption;
}

int nvrtcGetCUBINSize(const std::string* program, std::size_t* size) {
  *size = program->size();
  return stand_in_call(__func__);
}

int nvrtcGetCUBIN(const std::string* program, char* binary) {
  program->copy(binary, program->size());
  return stand_in_call(__func__);
}

int nvrtcDestroyProgram(std::string** program) {
  delete *program;
  return 0;
}
// NOLINTEND(readability-identifier-naming)
}
