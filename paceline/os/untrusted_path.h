#pragma once

#include <cstdint>
#include <filesystem>
#include <string>

#include "paceline/base/result.h"

// A folder may come from somebody else, for example in a downloaded archive. Any name in it may
// then be a link to a file of the user, a pipe that never ends, or a huge sparse file.
// The `where` of each error is the path.
namespace paceline::os {

// Returns Code::Refused if the path is a symbolic link. Call it before you write into a folder
// whose name the user has not chosen.
Status check_no_link(const std::filesystem::path& path);

// Returns Code::Refused if the path leads to a pipe, a socket or a device. It accepts a pipe that
// the shell passes as /dev/stdin or /dev/fd/N, because no folder can choose these names.
Status check_no_special_file(const std::filesystem::path& path);

// Reads a whole file. Returns Code::NotFound, Code::Corruption if the file exceeds `max_bytes`, or
// Code::Refused if it is a folder, a special file or unreadable.
Result<std::string> read_at_most(const std::filesystem::path& path, std::uint64_t max_bytes);

}  // namespace paceline::os
