#pragma once

#include <cstddef>
#include <span>

#include "paceline/base/bytes.h"
#include "paceline/optim/mean.h"

namespace paceline::parameter_server {

// Views the dense values of a push, which may be compressed.
struct DenseValues {
  const Payload& payload;
  std::span<const kernels::Piece> pieces = {};  // Empty for float32.

  std::size_t plain_size() const;  // Bytes without the compression.
  void add_to(optim::Mean& mean, float weight) const;
  optim::Mean alone() const;
  // Returns the values of the buffer that begins at float `first`, or fewer if the payload ends.
  // No compression changes a buffer.
  std::span<const float> buffer(std::size_t first, std::size_t count) const;
};

}  // namespace paceline::parameter_server
