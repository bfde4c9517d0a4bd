#pragma once

#include <cstdint>
#include <string_view>

#include "paceline/base/result.h"

namespace paceline {

// The exit codes of all programs of Paceline. Users' scripts rely on the numbers.
enum class ExitCode : std::uint8_t {
  Ok = 0,
  Bug = 1,            // Paceline itself has a bug.
  Usage = 2,          // The command line or the configuration is wrong.
  BadData = 3,        // Data or a checkpoint is missing or damaged.
  Failed = 4,         // A process failed, and the run could not go on.
  Refused = 5,        // The system refused a port, a folder, memory or a permission.
  Interrupted = 130,  // The user pressed Ctrl+C.
  Terminated = 143,   // SIGTERM or `paceline stop` ended the process.
};

constexpr int to_int(ExitCode code) { return static_cast<int>(code); }

// Returns true if somebody asked the process to stop before its work was done.
constexpr bool is_stop_request(ExitCode code) {
  return code == ExitCode::Interrupted || code == ExitCode::Terminated;
}
constexpr bool is_failure(ExitCode code) { return code != ExitCode::Ok && !is_stop_request(code); }

// Returns the word for "exit" in summary.json, or an empty text if the value is not an ExitCode.
constexpr std::string_view to_string(ExitCode code) {
  switch (code) {
    case ExitCode::Ok:
      return "ok";
    case ExitCode::Bug:
      return "bug";
    case ExitCode::Usage:
      return "usage";
    case ExitCode::BadData:
      return "data";
    case ExitCode::Failed:
      return "process";
    case ExitCode::Refused:
      return "machine";
    case ExitCode::Interrupted:
      return "interrupted";
    case ExitCode::Terminated:
      return "terminated";
  }
  return {};
}

constexpr ExitCode exit_code_of(const Error& error) {
  switch (error.code) {
    case Code::InvalidArgument:
      return ExitCode::Usage;
    case Code::NotFound:
    case Code::Corruption:
      return ExitCode::BadData;
    case Code::Unavailable:
    case Code::DeadlineExceeded:
      return ExitCode::Failed;
    case Code::Refused:
      return ExitCode::Refused;
    case Code::Cancelled:
      return ExitCode::Interrupted;
  }
  return ExitCode::Bug;
}

}  // namespace paceline
