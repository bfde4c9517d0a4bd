#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"

// What every command says in the same way.
namespace paceline::cli {

// Facts, to standard output.
void print(std::string_view text);
// Words broken into lines that fit a screen, each after an indent.
std::string wrapped(std::string_view text, std::size_t indent);
// One JSON value and nothing else, to standard output.
void print_json(const nlohmann::ordered_json& value);

// What a configuration may name: a policy, a code.
struct Listed {
  std::string name, spec, example, doc, source, file;
};
// With json as an array, else as a table and a paragraph each. Returns the exit code.
int print_list(const char* what, const std::vector<Listed>& list, bool json);

// "paceline: where: what; fix" to standard error and, with json, the error object to standard
// output. Returns the exit code, so that a command ends with `return report_error(...)`.
int report_error(const Error& error, bool json);

// Can store::write_file() write it? Asked before the hours of work that it is to tell of.
Status check_writable(const std::string& file);

}  // namespace paceline::cli
