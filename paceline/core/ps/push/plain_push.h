#pragma once

#include <cstdint>
#include <memory>

#include "paceline/core/ps/push/push.h"

namespace paceline::core::ps {

// A plain push is the gradient of one batch. If the batch fails, the push has no samples.
std::shared_ptr<PushMaker> make_plain_maker(const MakerOptions& options);
// This merger takes the weighted mean of pushes without a code.
std::unique_ptr<PushMerger> make_plain_merger(const protocol::Configure& configure);

}  // namespace paceline::core::ps
