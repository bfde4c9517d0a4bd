#pragma once

#include <cstddef>
#include <memory>
#include <span>

#include "paceline/base/bytes.h"
#include "paceline/os/fd.h"

namespace paceline::os {

// Other processes of this host can read this memory without a copy (ADR 12).
//
// A handle is a file descriptor that holds a shared lock on the memory's file. The kernel releases
// the lock when the reader unmaps the memory or dies, so no message has to release it.
// peer_memory.h has the reader's side.
class SharedMemory final : public Buffer {
 public:
  // Returns null if the system refuses, or if few file descriptors are left.
  static std::unique_ptr<SharedMemory> make(std::size_t size);
  ~SharedMemory() override;

  // Returns a handle, which may outlive this object. The handle is closed if the system refuses.
  Fd share() const;
  // The owner must not write while this is true.
  bool has_readers() const;

 private:
  SharedMemory(std::span<std::byte> bytes, Fd file);

  Fd file_;
};

// Returns memory that goes back to the system with its last handle, or null if the system refuses.
// It has huge pages where the system offers them.
MutablePayload map_private(std::size_t size);

// The system frees each page of a mapping. No event loop should wait for that, so a thread unmaps
// a large one.
void unmap(std::span<std::byte> bytes);

// Opens a handle's memory again, without the handle's lock. The result is closed if the system
// refuses.
Fd reopen(const Fd& handle);
// Says whether the memory's SharedMemory still exists. It is false if the system cannot tell.
bool has_owner(const Fd& file);

}  // namespace paceline::os
