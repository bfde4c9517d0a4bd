#pragma once

#include <memory>

#include "paceline/algo/coding/registry.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::core::ps::coded {

// Returns the rank of a run's first sketches. A partition has `batch` samples.
std::uint64_t first_rank(const coding::LowRankOptions& options, const coding::GradientCode& code,
                         std::uint64_t batch);

// Unlike a code word (code_word.h), this push encodes sketches of the layers' gradients: the
// servers rebuild a layer of low rank from few numbers. If a layer's rank was too high, a server
// asks the workers for that layer itself. It tells the coordinator of the last pushes only when it
// has the sum. So the superstep stays open meanwhile, and a worker that comes back can answer too.
Result<std::shared_ptr<PushMaker>> make_sketch_maker(const MakerOptions& options,
                                                     const coding::GradientCode& code);
// The code must have low-rank options.
Result<std::unique_ptr<PushMerger>> make_sketch_merger(const protocol::Configure& configure,
                                                       coding::RunCode code);

}  // namespace paceline::core::ps::coded
