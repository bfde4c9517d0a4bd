#pragma once

#include <string>
#include <string_view>
#include <utility>

#include <tl/expected.hpp>

namespace paceline {

// What the caller can do about an error.
enum class Code {
  InvalidArgument,   // Fix the call, the command line or the configuration.
  NotFound,          // The named thing does not exist.
  Unavailable,       // Try again: a peer is gone, or the system is busy.
  DeadlineExceeded,  // Try again, or raise the deadline.
  Corruption,        // A file or a message is damaged.
  Refused,           // The system refused a port, a folder, memory or a permission.
  Cancelled,         // A user or another process cancelled the work.
};

std::string_view to_string(Code code);

// An error has a cause outside the program. `what` names the thing and its problem, and `fix` names
// the way out. `where` names the file and line, or the option, if there is one.
struct Error {
  Code code = Code::InvalidArgument;
  std::string what;
  std::string fix = {};
  std::string where = {};

  bool operator==(const Error&) const = default;
};

// Returns "where: what; fix".
std::string to_string(const Error& error);

// A result holds a value or an error. Test `if (result)` before `*result` and `result->`.
template <typename T>
using Result = tl::expected<T, Error>;

using Status = Result<void>;

inline tl::unexpected<Error> fail(Code code, std::string what, std::string fix = {},
                                  std::string where = {}) {
  return tl::unexpected<Error>(Error{code, std::move(what), std::move(fix), std::move(where)});
}
inline tl::unexpected<Error> fail(Error error) { return tl::unexpected<Error>(std::move(error)); }
// Fails with InvalidArgument.
inline tl::unexpected<Error> invalid(std::string what, std::string fix = {},
                                     std::string where = {}) {
  return fail(Code::InvalidArgument, std::move(what), std::move(fix), std::move(where));
}
// Blames the error on another place, such as the option that has caused it.
inline tl::unexpected<Error> fail_at(const Error& error, std::string where) {
  return fail(error.code, error.what, error.fix, std::move(where));
}

}  // namespace paceline
