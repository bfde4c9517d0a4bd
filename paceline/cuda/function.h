#pragma once

#include "paceline/base/result.h"
#include "paceline/base/text.h"
#include "paceline/os/library.h"

namespace paceline::cuda {

// One of NVIDIA's libraries. Its functions return 0, or the number of an error.
struct Api {
  os::Library library;
  Error (*describe)(const os::Library& library, int error);
};

// A function of such a library, which the build neither includes nor links.
template <typename... Arguments>
class Function {
 public:
  Function(const Api& api, const char* name)
      : api_(api), name_(name), address_(reinterpret_cast<Address>(api.library.find(name))) {}

  Status operator()(Arguments... arguments) const {
    if (address_ == nullptr) return fail(Code::NotFound, cat("this CUDA lacks ", name_));
    const int number = address_(arguments...);
    if (number == 0) return {};
    const Error error = api_.describe(api_.library, number);
    return fail(error.code, cat(error.what, " (", name_, ")"));
  }

 private:
  using Address = int (*)(Arguments...);

  Api api_;
  const char* name_;
  Address address_;
};

}  // namespace paceline::cuda
