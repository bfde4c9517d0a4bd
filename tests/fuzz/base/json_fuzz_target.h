#pragma once

#include <cstddef>
#include <string_view>

#include <nlohmann/json.hpp>

#include "paceline/base/check.h"
#include "paceline/base/json.h"

namespace paceline::testing {

// Checks depth and keys independently of the parser, and returns the number of values.
inline std::size_t count_values(const nlohmann::ordered_json& value, const JsonLimits& limits,
                                std::size_t depth = 1) {
  if (!value.is_structured()) return 1;
  PACELINE_CHECK(depth <= limits.depth, "no value is nested too deeply");
  PACELINE_CHECK(value.is_array() || value.size() <= limits.keys, "no object has too many keys");
  std::size_t count = 1;
  for (const auto& inner : value) count += count_values(inner, limits, depth + 1);
  return count;
}

// The limits are small, so that short inputs reach them.
inline void fuzz_json(std::string_view text) {
  constexpr JsonLimits kLimits{.bytes = 1000, .depth = 4, .keys = 3, .values = 20};
  const auto parsed = parse_json(text, kLimits, "name");
  PACELINE_CHECK(parse_json_with_lines(text, kLimits, "name", "").has_value() == parsed.has_value(),
                 "both functions accept the same texts");
  if (!parsed) {
    PACELINE_CHECK(parsed.error().code == Code::Corruption, "bad text is corruption");
    PACELINE_CHECK(parsed.error().where.starts_with("name"), "an error names the text");
    return;
  }
  PACELINE_CHECK(count_values(*parsed, kLimits) <= kLimits.values, "no text has too many values");
  PACELINE_CHECK(parse_json_or_null(parsed->dump(), kPeerJson) == *parsed,
                 "a value can be printed and parsed again");
}

}  // namespace paceline::testing
