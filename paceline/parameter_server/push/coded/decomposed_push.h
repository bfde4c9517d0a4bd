#pragma once

#include <memory>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/coding/ranks.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server::coded {

// This push has an interpolative decomposition of each suitable matrix of its group's sum
// (coding/decomposed_word.h). The worker checks it, so a server never asks for more.
//
// The servers name the highest ranks, and a worker keeps no state. So all workers of a group push
// the same bits, even if one of them has missed some steps.
//
// `shards` has the tensors of each shard. coding::form_under(code) must be Decomposition.
std::shared_ptr<GradientEncoder> make_decomposition_maker(
    const EncoderOptions& options, const coding::GradientCode& code,
    std::vector<std::vector<TensorShape>> shards);
std::unique_ptr<PushMerger> make_decomposition_merger(const protocol::Configure& configure,
                                                      std::unique_ptr<coding::GradientCode> code,
                                                      coding::RankTracker tracker);

}  // namespace paceline::parameter_server::coded
