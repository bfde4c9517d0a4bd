#pragma once

#include <cstdint>
#include <span>

#include "paceline/parameter_server/quantization/shard_layout.h"

namespace paceline::parameter_server {

// The residual of error feedback before and after a push. Both spans may be empty.
struct Feedback {
  std::span<const float> residual;
  std::span<float> next_residual;
};

// Compresses some consecutive pieces of one shard's gradient (kernels::EncodePush). All spans cover
// the shard. Without feedback, the bytes depend only on the gradient and the seed. Returns false if
// a piece is too large to encode, or not finite.
//
// optim::Mean decodes the bytes.
bool encode_push(processing::Processor& processor, std::span<const kernels::Piece> pieces,
                 std::uint64_t seed, std::span<const float> gradient, std::span<std::byte> bytes,
                 const Feedback& feedback = {});

}  // namespace paceline::parameter_server
