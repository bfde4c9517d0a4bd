#pragma once

#include <cstdint>
#include <memory>

#include "paceline/core/push/push.h"

namespace paceline::core {

// The simplest push: the gradient of a batch, as it is. If it cannot be computed, or is not finite,
// the push has no samples.
Result<std::shared_ptr<PushMaker>> make_plain_maker(const MakerOptions& options);
// Of pushes without a code, however they travel. Error: the matrices of the shard do not fill it.
Result<std::unique_ptr<PushMerger>> make_plain_merger(const protocol::Configure& configure);

}  // namespace paceline::core
