#include "paceline/base/printable.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/base/utf8.h"

namespace paceline {

std::string printable(std::string_view text) {
  std::string out;
  while (!text.empty()) {
    const std::string_view letter = text.substr(0, std::max<std::size_t>(character_bytes(text), 1));
    text.remove_prefix(letter.size());
    out += letter < " " || (letter >= "\x7F" && letter < "\xC2\xA0") ? " " : letter;
  }
  return out;
}

std::string printable_lines(std::string_view text) {
  const std::size_t first_end = text.find('\n');
  std::string out = printable(text.substr(0, first_end));
  if (first_end == text.npos) return out;
  for (const std::string_view line : split(text.substr(first_end + 1), '\n')) {
    out += cat(line.empty() || line.starts_with(' ') ? "\n" : "\n  ", printable(line));
  }
  return out;
}

}  // namespace paceline
