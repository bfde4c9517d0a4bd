#include "paceline/cuda/driver.h"

namespace paceline::cuda {
namespace {

Code code_of(int error) {
  if (error == kOutOfMemory) return Code::Refused;
  return error == kFailedAssert ? Code::InvalidArgument : Code::Unavailable;
}

Error describe_driver_error(const os::Library& library, int error) {
  const auto look_up =
      reinterpret_cast<int (*)(int, const char**)>(library.find("cuGetErrorString"));
  const char* text = nullptr;
  const bool is_known = look_up != nullptr && look_up(error, &text) == 0;
  return {code_of(error),
          cat("CUDA error: ", is_known ? std::string(text) : cat("number ", error))};
}

}  // namespace

Result<Driver> Driver::load() {
  const auto library = os::Library::load("libcuda.so.1");
  if (!library) return fail(Code::NotFound, "this machine has no CUDA driver");
  const Driver driver{{*library, describe_driver_error}};
  return driver.init(0).map([&] { return driver; });
}

}  // namespace paceline::cuda
