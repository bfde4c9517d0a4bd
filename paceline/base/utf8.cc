#include "paceline/base/utf8.h"

#include <boost/nowide/utf/utf.hpp>

namespace paceline {

std::size_t character_bytes(std::string_view text) {
  namespace utf = boost::nowide::utf;
  const char* next = text.data();
  const utf::code_point character = utf::utf_traits<char>::decode(next, text.data() + text.size());
  return utf::is_valid_codepoint(character) ? static_cast<std::size_t>(next - text.data()) : 0;
}

}  // namespace paceline
