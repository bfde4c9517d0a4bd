#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"

// All commands print through these functions.
namespace paceline::launch {

// Writes to standard output.
void print(std::string_view text);
// Wraps the text to the width of a screen, and indents each line.
std::string wrapped(std::string_view text, std::size_t indent);
// Writes one JSON value to standard output.
void print_json(const nlohmann::ordered_json& value);

// Writes "paceline: where: what; fix" to standard error. With `json` it also writes the error
// object to standard output. Returns the exit code.
int report_error(const Error& error, bool json);

// Writes a file whose path the user has typed. Unlike store::write_file(), it follows the user's
// own links.
Status write_named_file(const std::string& file, std::string_view content);
// Checks that a file can be written, before a long run produces its content.
Status check_writable(const std::string& file);

}  // namespace paceline::launch
