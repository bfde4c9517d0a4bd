#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>

#include "paceline/base/bytes.h"
#include "paceline/os/machine.h"

// Large payloads that are seldom read, such as replicas, lie in files if memory is short.
namespace paceline::os {

inline constexpr std::size_t kMinSpilled = std::size_t{4} << 20U;  // bytes

// Returns a draft that writes to a file without a name, which the system removes with the last
// handle. The file lies in `folder`, $TMPDIR or /var/tmp: the first of them that is on a local disk
// and keeps room for checkpoints. The draft uses memory if it is small, if there is no such place,
// or if a write fails. It throws std::bad_alloc if that fails too.
std::unique_ptr<Draft> make_spilling_draft(const std::string& folder, std::size_t size);

// Returns a draft in memory with huge pages. While it grows, it must leave a quarter of the
// machine's memory and three times its own size free. Otherwise it becomes a spilling draft.
std::unique_ptr<Draft> make_large_draft(
    const std::string& folder, std::size_t size,
    std::function<Memory()> measure = [] { return memory(); });

// Gives the whole pages among these bytes of the heap back to the system. Their content is lost.
void discard(std::span<std::byte> bytes);

// Maps the first `size` bytes of an open file for reading. Returns null if the system refuses.
Payload map_for_reading(int file, std::size_t size);

}  // namespace paceline::os
