#pragma once

#include <algorithm>
#include <limits>
#include <optional>
#include <string>
#include <string_view>

#include <nlohmann/json.hpp>

// These functions read JSON that somebody may have written by hand. A field that is null or has
// another type counts as missing.
namespace paceline::monitoring {

using Json = nlohmann::ordered_json;

template <typename T>
Json or_null(const std::optional<T>& value) {
  return value ? Json(*value) : Json(nullptr);
}
inline Json or_null(std::string_view text) { return text.empty() ? Json(nullptr) : Json(text); }

template <typename Items, typename Make>
Json list_of(const Items& items, Make make) {
  Json out = Json::array();
  for (const auto& item : items) out.push_back(make(item));
  return out;
}

// Returns one line. It never throws, because it replaces invalid UTF-8.
inline std::string json_line(const Json& json) {
  return json.dump(-1, ' ', false, Json::error_handler_t::replace);
}

inline const Json& field(const Json& object, const char* name) {
  static const Json kNothing;
  if (!object.is_object()) return kNothing;
  const auto found = object.find(name);
  return found == object.end() ? kNothing : *found;
}

inline std::optional<double> as_number(const Json& value) {
  return value.is_number() ? std::optional(value.get<double>()) : std::nullopt;
}
inline std::optional<double> number(const Json& object, const char* name) {
  return as_number(field(object, name));
}

// A number of another type counts as 0, and one that is too large as the largest.
template <typename T = std::uint64_t>
T whole_number(const Json& object, const char* name) {
  const Json& value = field(object, name);
  if (!value.is_number_unsigned()) return 0;
  return static_cast<T>(
      std::min<std::uint64_t>(value.get<std::uint64_t>(), std::numeric_limits<T>::max()));
}

inline std::string text(const Json& object, const char* name) {
  const Json& value = field(object, name);
  return value.is_string() ? value.get<std::string>() : std::string();
}

// Returns an empty list if the field is missing.
inline const Json& list(const Json& object, const char* name) {
  static const Json kEmpty = Json::array();
  const Json& value = field(object, name);
  return value.is_array() ? value : kEmpty;
}

}  // namespace paceline::monitoring
