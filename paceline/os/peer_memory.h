#pragma once

#include <cstddef>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/os/fd.h"

// The reader's side of shared_memory.h.
//
// Mapping a payload and unmapping it again takes longer than reading it. Its owner reuses the same
// few buffers, so the process keeps their mappings until the owner has freed them. A kept mapping
// holds no lock. Any thread may call these functions.
namespace paceline::os {

// Maps the first `size` bytes of a peer's memory, and holds the handle's lock while the result
// lives. It returns Corruption if the handle is not shared memory, is too small or could shrink. It
// returns Refused if the system cannot map it.
Result<Payload> map_shared(const Fd& handle, std::size_t size);

// Drops the mappings of memory that its owner has freed. Each new mapping does that too.
void drop_orphaned_mappings();

}  // namespace paceline::os
