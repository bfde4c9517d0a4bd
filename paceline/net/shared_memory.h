#pragma once

#include <cstddef>
#include <memory>
#include <span>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/net/fd.h"

namespace paceline::net {

// Memory that other processes of this host can read in place (ADR 12).
//
// A loan is a descriptor that holds a shared lock on the memory's file. The kernel releases the
// lock when the borrower unmaps the memory or dies, so no message has to give a loan back.
class SharedMemory final : public Buffer {
 public:
  // Null if the system refuses, or if descriptors are scarce.
  static std::unique_ptr<SharedMemory> make(std::size_t size);
  ~SharedMemory() override;

  // Not open if the system refuses. A loan stays valid after this object has gone.
  Fd lend() const;
  // The owner must not write while this is true.
  bool is_lent() const;

 private:
  SharedMemory(std::span<std::byte> bytes, Fd file);

  Fd file_;
};

// The first `size` bytes of a peer's loan. Corruption: the loan is not shared memory, is too small,
// or could shrink. Refused: the system cannot map it.
Result<Payload> borrow(const Fd& loan, std::size_t size);

}  // namespace paceline::net
