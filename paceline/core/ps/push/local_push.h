#pragma once

#include <memory>

#include "paceline/base/result.h"
#include "paceline/core/ps/push/push.h"

namespace paceline::core::ps {

// With local steps, the trainer moves its own model batch after batch. The worker then pushes the
// delta, old minus new, as if it were a gradient. The servers apply the outer optimizer to the mean
// of the deltas. The trainer's optimizer keeps its state from one push to the next.
//
// Source: DiLoCo (Douillard et al., arXiv 2311.08105).
//
// Every sample counts the same, so a short batch moves with a smaller learning rate. A delta grows
// with the number of its steps. In the mean of an update it weighs as much as one batch of its
// worker.
//
// A worker need not wait for the merged model. It continues from its own model. When the merged one
// arrives, the worker adds to it what it has changed since its last push.
std::shared_ptr<PushMaker> make_local_maker(const MakerOptions& options);

}  // namespace paceline::core::ps
