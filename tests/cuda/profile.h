#pragma once

#include <cstddef>
#include <cstdint>

namespace stand_in {

// Describes the loads and stores of the device's memory in some launches.
struct Profile {
  std::uint64_t accesses = 0;
  // Between two barriers, each thread of a block has as many turns as its busiest thread needs.
  std::uint64_t turns = 0;
  // Accesses whose warp needs more than twice the memory transactions of a contiguous access.
  std::uint64_t scattered = 0;

  double idle_share() const {
    return 1 - static_cast<double>(accesses) / static_cast<double>(turns);
  }
  double scattered_share() const {
    return static_cast<double>(scattered) / static_cast<double>(accesses);
  }
};

// The device's process calls these. The memory has kArenaBytes.
void watch_memory(const void* first, bool makes_profile);
void pass_barrier();
Profile take_profile();

}  // namespace stand_in
