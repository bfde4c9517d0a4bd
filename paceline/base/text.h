#pragma once

#include <charconv>
#include <concepts>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

// These helpers use no formatting library. LibTorch brings its own fmt, so a file that includes
// LibTorch must not see Debian's.
namespace paceline {

// Returns the shortest text that parses to the same double: "0.1", "3", "1e+20", "nan" or "inf".
std::string to_text(double value);
// Prints `digits` digits after the point: fixed(2.5, 2) == "2.50".
std::string fixed(double value, int digits);
// Rounds to 1 to 17 significant digits: significant(1234.5, 3) == "1.23e+03".
std::string significant(double value, int digits);
// Prints a size with a fitting unit: "1.3 GB" or "512 B".
std::string bytes_text(double bytes);

namespace detail {
inline void append(std::string& out, std::string_view text) { out += text; }
inline void append(std::string& out, char c) { out += c; }
template <std::same_as<bool> T>  // Otherwise a pointer would convert to bool.
void append(std::string& out, T value) {
  out += value ? "true" : "false";
}
inline void append(std::string& out, double value) { out += to_text(value); }
inline void append(std::string& out, float value) { out += to_text(static_cast<double>(value)); }
template <std::integral T>
  requires(!std::same_as<T, bool>)
void append(std::string& out, T value) {
  char digits[24];
  const auto end = std::to_chars(digits, digits + sizeof digits, value).ptr;
  out.append(digits, end);
}
inline void append(std::string& out, WorkerId worker) { append(out, worker.value); }
}  // namespace detail

// Concatenates its arguments: cat("step ", 3, " of ", 7).
template <typename... Parts>
std::string cat(const Parts&... parts) {
  std::string out;
  (detail::append(out, parts), ...);
  return out;
}

// Returns "a, b, c".
std::string join(std::span<const std::string> parts, std::string_view between = ", ");
// Returns "a, b and 3 more".
std::string join_first(std::span<const std::string> names, std::size_t max_named);

// Joins what `show` returns for each item. That may be anything that cat() takes.
template <typename Items, typename Show = std::identity>
std::string join_each(const Items& items, std::string_view between, Show show = {}) {
  std::vector<std::string> parts;
  for (const auto& item : items) parts.push_back(cat(show(item)));
  return join(parts, between);
}

// Returns "1 row" or "3 rows".
std::string counted(std::uint64_t count, std::string_view noun);
// Appends spaces to the text, or cuts it, so that it has `width` bytes.
std::string padded(std::string text, std::size_t width);

std::vector<std::string_view> split(std::string_view text, char at);
std::string_view trim(std::string_view text);

// Returns the file name without its extension: "a/b.c.json" gives "b.c".
std::string_view stem_of(std::string_view path);
// Returns the path up to its last slash, or an empty text if it has no slash.
std::string_view folder_of(std::string_view path);

// The whole text must be one number in range, without spaces. An unsigned number has no sign.
std::optional<std::uint64_t> parse_uint(std::string_view text);
std::optional<double> parse_double(std::string_view text);

// Returns the candidate with the smallest edit distance, for "did you mean". It returns an empty
// text if the distance is above a third of the length.
std::string nearest(std::string_view word, std::span<const std::string> candidates);

std::string seconds_text(Duration duration);  // "15 s"

}  // namespace paceline
