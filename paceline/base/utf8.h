#pragma once

#include <cstddef>
#include <string_view>

namespace paceline {

// Returns the length of the valid UTF-8 character that `text` begins with, or 0.
std::size_t character_bytes(std::string_view text);

}  // namespace paceline
