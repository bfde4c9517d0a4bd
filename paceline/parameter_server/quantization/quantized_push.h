#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "paceline/parameter_server/push/push.h"

// Compressed pushes. The server keeps their bytes, and decodes them within the kernels that check
// and apply a push. It needs no state for that, so a repeated push has the same bytes.
//
// Under an asynchronous policy, Int8 and Int4 use error feedback (Seide et al. 2014). The worker
// adds the rounding error of each push, its residual, to its next gradient. All other pushes depend
// only on their gradient and their step. So the workers of a code's group send the same bytes, and
// a cancelled or lost push leaves no trace.
namespace paceline::parameter_server {

// Wraps an encoder whose payloads have one float32 for each parameter. It compresses the shards
// whose Parameters ask for that. Under a code, workers with the same partitions have the same
// `group`, and other workers have other ones.
std::shared_ptr<GradientEncoder> with_quantization(std::shared_ptr<GradientEncoder> plain,
                                                   const EncoderOptions& options,
                                                   std::uint32_t group = 0);

// Returns the pieces of a push's dense payload, or none if it is float32.
Result<std::vector<kernels::Piece>> pieces_of_push(CompressionSpec compression,
                                                   const Payload& payload,
                                                   std::span<const ShardPart> parts);

}  // namespace paceline::parameter_server
