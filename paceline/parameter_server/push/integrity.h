#pragma once

#include <cstdint>
#include <span>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/core/io.h"
#include "paceline/parameter_server/push/dense_values.h"

// A worker checks its gradient before it encodes it, but bad memory can change the bytes after
// that. So each server checks the values as it would decode them.
//
// A healthy worker passes this check even if training diverges. It sends no gradient that is not
// finite, and it states the true norm of a huge one. A push that fails is therefore the fault of
// its sender, and no other worker needs to confirm that (ADR 16).
namespace paceline::parameter_server {

// Returns the norm that a worker states for float32 payloads under a code. It is always finite.
double norm_of_payloads(std::span<const core::PushPart> parts);

// What a push has in the place of the buffers. A script's values may be infinite.
enum class BufferContent : std::uint8_t { Differences, Values };

// Returns Code::Corruption if a value is not finite, or if the values are far larger than
// `stated_norm`. That norm leaves out the `parts` that are not trained. Without parts, it covers
// all values. The check reads the values once.
Status check_values(processing::Processor& processor, const optim::Mean& values,
                    std::span<const ShardPart> parts, double stated_norm,
                    BufferContent buffers = BufferContent::Differences);
// The same for a push. It decodes a compressed one, which lies in the host's memory, only if the
// scales leave a doubt. So the update is the only pass that decodes a healthy push.
Status check_values(processing::Processor& processor, const DenseValues& values,
                    std::span<const ShardPart> parts, double stated_norm, BufferContent buffers);

}  // namespace paceline::parameter_server
