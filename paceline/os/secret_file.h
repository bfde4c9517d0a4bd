#pragma once

#include <filesystem>
#include <string>
#include <string_view>

#include "paceline/base/result.h"

// Other users may be able to write to the folder of a file with a token.
namespace paceline::os {

// Replaces the file at once with one that only this user can read. It follows no link, and reuses
// no file that is there.
Status write_secret(const std::filesystem::path& path, std::string_view secret);
// Returns Code::NotFound if there is no such file, and Code::Refused if another user owns it.
Result<std::string> read_secret(const std::filesystem::path& path);
// Says whether the command line of the parent process has the secret. All users can read that line.
bool parent_shows(std::string_view secret);
// Works like create_directory(). Only this user can ever enter the new folder, and git ignores it.
bool make_secret_folder(const std::filesystem::path& path, std::error_code& error);
// Returns the file that a write to `path` means. It follows only links of this user and of root.
Result<std::filesystem::path> follow_own_links(std::filesystem::path path);

}  // namespace paceline::os
