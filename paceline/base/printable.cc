#include "paceline/base/printable.h"

#include "paceline/base/text.h"

namespace paceline {

std::string printable(std::string_view text) {
  const auto byte = [&](std::size_t at) { return static_cast<unsigned char>(text[at]); };
  std::string out;
  for (std::size_t i = 0; i < text.size();) {
    const std::size_t begin = i++;
    const std::size_t size = byte(begin) < 0xC2   ? 1
                             : byte(begin) < 0xE0 ? 2
                             : byte(begin) < 0xF0 ? 3
                                                  : 4;
    while (i < text.size() && i < begin + size && (byte(i) & 0xC0U) == 0x80) ++i;
    const std::string_view letter = text.substr(begin, i - begin);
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
