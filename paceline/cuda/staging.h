#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/cuda/context.h"
#include "paceline/cuda/operands.h"

namespace paceline::cuda {

Result<std::vector<Operand>> operands_on_host(const Operands& operands, const Context& context);

// Gives a kernel's operands on the host a place in a buffer of the device. Operands that overlap or
// follow each other stay that way, and share one copy.
class Staging {
 public:
  struct Transfer {
    std::span<std::byte> host;
    std::size_t offset = 0;  // In the buffer.
  };

  explicit Staging(std::vector<Operand> operands);

  std::size_t size() const { return size_; }  // Bytes of the buffer. A multiple of 256.
  std::span<const Transfer> uploads() const { return uploads_; }
  std::span<const Transfer> downloads() const { return downloads_; }
  // Changes the kernel's pointers. Some lie in its tables, so call it before the uploads.
  void redirect(std::byte* buffer) const;

 private:
  std::vector<Operand> operands_;
  std::vector<std::size_t> offsets_;  // For each operand.
  std::vector<Transfer> uploads_;
  std::vector<Transfer> downloads_;
  std::size_t size_ = 0;
};

}  // namespace paceline::cuda
