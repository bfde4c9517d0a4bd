#pragma once

#include <cstddef>
#include <functional>
#include <span>

// A GPU copies without the CPU only from and to pinned memory. Pinning takes longer than a copy, so
// only the mappings that payloads reuse are pinned, each once. Any thread may call these functions.
namespace paceline::os {

// The mapping is a shared one. Pinning would turn a private mapping of a file into a copy.
void allow_pinning(std::span<std::byte> mapping, bool is_read_only);
// Ends a mapping. Unpinning may wait for a GPU that waits for a lost peer. So if the mapping is
// pinned, a thread unpins and unmaps it.
void unpin_and_unmap(std::span<std::byte> mapping);

// Returns the function that unpins the mapping, or null if it cannot be pinned.
using Pin = std::function<std::function<void()>(std::span<std::byte> mapping, bool is_read_only)>;

struct MemoryRun {
  std::size_t size = 0;
  bool is_pinned = false;
};
// Describes the first bytes up to the next edge of such a mapping. It pins that mapping first,
// unless it has tried before. The caller keeps the bytes mapped.
MemoryRun pin_first_run(std::span<const std::byte> bytes, const Pin& pin);

}  // namespace paceline::os
