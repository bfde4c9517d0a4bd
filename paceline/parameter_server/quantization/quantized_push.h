#pragma once

#include <memory>
#include <span>

#include "paceline/parameter_server/push/push.h"

// Quantized pushes with error feedback (Seide et al. 2014). The worker adds the rounding error of
// each push, its residual, to its next gradient. The server decodes a push when it arrives, and
// keeps no state for that. So it holds, clips and applies all pushes alike, and a repeated push has
// the same bytes.
namespace paceline::core::ps {

// Wraps an encoder of float32 gradients. It quantizes the shards whose Parameters ask for that.
std::shared_ptr<GradientEncoder> with_quantization(std::shared_ptr<GradientEncoder> plain,
                                                   const EncoderOptions& options);

// Returns the payload of a push in float32.
Result<Payload> decode_push(Compression type, const Payload& payload,
                            std::span<const ShardPart> parts, BufferPool& pool);

}  // namespace paceline::core::ps
