#pragma once

#include <memory>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/coding/ranks.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server::coded {

// Unlike a code word (code_word.h), this push encodes sketches of the layers' gradients: the
// servers rebuild a layer of low rank from few floats. If a layer's rank was too high, a server
// asks the workers for that layer itself. It tells the coordinator of the last pushes only when it
// has the sum. So the superstep stays open meanwhile, and a worker that comes back can answer too.
//
// `shards` has the tensors of each shard.
std::shared_ptr<GradientEncoder> make_sketch_maker(
    const EncoderOptions& options, const coding::GradientCode& code,
    const std::vector<std::vector<TensorShape>>& shards);
std::unique_ptr<PushMerger> make_sketch_merger(const protocol::Configure& configure,
                                               std::unique_ptr<coding::GradientCode> code,
                                               coding::RankTracker tracker);

}  // namespace paceline::parameter_server::coded
