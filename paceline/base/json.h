#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"

// The only JSON parser of Paceline; tools/check_layers.py refuses direct calls of nlohmann's. That
// library copies, compares and prints values by recursion, so deep nesting overflows the stack. Its
// ordered objects also take quadratic time in the number of keys.
namespace paceline {

struct JsonLimits {
  std::size_t bytes = 0;
  std::size_t depth = 0;   // arrays and objects inside each other
  std::size_t keys = 0;    // in one object
  std::size_t values = 0;  // in the whole text
};

// Limits for text that comes over the network.
inline constexpr JsonLimits kPeerJson{
    .bytes = 16U << 20U, .depth = 16, .keys = 128, .values = 1U << 20U};
// Limits for files, and for text from the user or from a process of this host.
inline constexpr JsonLimits kLocalJson{
    .bytes = 256U << 20U, .depth = 64, .keys = 1024, .values = 1U << 24U};

// Checks the syntax and the limits first, and builds the value only then. It returns Corruption for
// a text that fails either check. If the text has a `name`, the error's `where` is "name:line".
// Json is nlohmann::ordered_json or nlohmann::json.
template <typename Json = nlohmann::ordered_json>
Result<Json> parse_json(std::string_view text, const JsonLimits& limits,
                        const std::string& name = {});

// Works like parse_json(), for callers that treat bad text like a missing answer.
nlohmann::ordered_json parse_json_or_null(std::string_view text, const JsonLimits& limits);

// Works like parse_json(), for files whose errors must name a line. Each object gets one more
// member, `lines_key`. This member maps each key of the object to its line, and `lines_key` to the
// line where the object begins.
Result<nlohmann::json> parse_json_with_lines(std::string_view text, const JsonLimits& limits,
                                             const std::string& name, const std::string& lines_key);

}  // namespace paceline
