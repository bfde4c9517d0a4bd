#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/base/time.h"

namespace paceline::os {

std::string host_name();

// Both numbers count bytes, and are 0 if they are unknown. The limits of this process's control
// groups count, such as those of a container or of a job in Slurm.
struct Memory {
  std::uint64_t free = 0;   // Bytes that new processes can use without swapping.
  std::uint64_t total = 0;  // Bytes, including swap.
};
Memory memory(const std::string& root = "");  // A test puts its own /proc and /sys below `root`.
inline std::uint64_t free_memory() { return memory().free; }
// Returns how many processes the kernel has killed for lack of memory since it booted.
std::uint64_t memory_kills();

// Returns the total time for which this machine was suspended. The steady clock omits that time.
// The result may be too small by the duration of the call.
Duration time_slept();

// Fills at most 256 bytes with random bytes that are good enough for a secret.
Status draw_random(std::span<std::byte> bytes);

// Allows this process and its children at least `wanted` open files, if it can. Returns the limit.
std::uint64_t raise_file_limit(std::uint64_t wanted);

}  // namespace paceline::os
