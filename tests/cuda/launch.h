#pragma once

#include <array>
#include <cstddef>

namespace stand_in {

inline constexpr std::size_t kArenaBytes = std::size_t{16} << 30U;

// The driver sends this to the device's process, which answers with a Profile.
struct Launch {
  std::array<char, 64> entry{};
  alignas(16) std::array<std::byte, 256> kernel{};
  std::size_t blocks = 0;
  float* scratch = nullptr;
  std::size_t scratch_floats = 0;
  unsigned teams = 0;
  unsigned threads = 0;
  bool makes_profile = false;
};

}  // namespace stand_in
