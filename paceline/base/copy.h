#pragma once

#include <algorithm>

namespace paceline {

// Use this for tensors and payloads. In GCC 12's library, std::ranges::copy does not call memmove
// for a constant source, and copies one element at a time. Returns the end of the copy.
template <typename Range, typename Iterator>
Iterator copy_to(const Range& from, Iterator to) {
  return std::copy(from.begin(), from.end(), to);
}

}  // namespace paceline
