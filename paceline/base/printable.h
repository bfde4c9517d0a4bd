#pragma once

#include <string>
#include <string_view>

// Text from a peer must not move the cursor of a terminal, or pose as a line of ours. So each
// output to a terminal or a log passes through one of these functions.
namespace paceline {

// Replaces the control characters, C0 and C1, with spaces.
std::string printable(std::string_view text);
// Does the same, but keeps line breaks. It indents each further line that is not indented.
std::string printable_lines(std::string_view text);

}  // namespace paceline
