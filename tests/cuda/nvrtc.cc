// NVRTC's functions. The binary of a program is its source.

#include <string>

extern "C" {

int stand_in_call(const char* function);  // driver.cc

// NOLINTBEGIN(readability-identifier-naming)
int nvrtcVersion(int* major, int* minor) {
  *major = *minor = 0;
  return stand_in_call(__func__);
}

int nvrtcCreateProgram(std::string** program, const char* source, const char* /*name*/,
                       int /*count*/, const char* const* /*headers*/,
                       const char* const* /*names*/) {
  const int error = stand_in_call(__func__);
  if (error == 0) *program = new std::string(source);
  return error;
}

int nvrtcCompileProgram(std::string* /*program*/, int /*count*/, const char* const* /*flags*/) {
  return stand_in_call(__func__);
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
