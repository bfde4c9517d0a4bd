#pragma once

#include <string_view>

// PACELINE_CHECK(condition, "what must hold") guards an invariant. It is on in every build, prints
// the condition and its place, and aborts. No input from a peer, a file or a user may fail a check.
// Bad input is an error (result.h).
#define PACELINE_CHECK(condition, what)                                         \
  do {                                                                          \
    if (!(condition)) {                                                         \
      ::paceline::detail::check_failed(#condition, (what), __FILE__, __LINE__); \
    }                                                                           \
  } while (false)

namespace paceline::detail {

[[noreturn]] void check_failed(const char* condition, std::string_view what, const char* file,
                               int line);

}  // namespace paceline::detail
