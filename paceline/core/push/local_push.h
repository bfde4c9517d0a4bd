#pragma once

#include <memory>

#include "paceline/base/result.h"
#include "paceline/core/push/push.h"

namespace paceline::core {

// Local steps: the worker moves the model on its own, batch after batch, by the run's optimizer.
// Then it pushes what has changed, old minus new, as if that were a gradient. The servers apply the
// outer optimizer to the mean of the changes. The state of the worker's optimizer stays with it
// from one push to the next.
//
// Source: DiLoCo (Douillard et al., arXiv 2311.08105).
//
// Every sample counts the same. A short batch moves with a smaller rate. A change grows with the
// number of its steps, and in the mean of an update it weighs as much as one batch of its worker.
//
// A worker need not wait for the merged model. It goes on from its own, and when the merged one is
// there, it keeps on top of it what it has changed since its last push.
//
// Error: options.local is no rule that this build knows.
Result<std::shared_ptr<PushMaker>> make_local_maker(const MakerOptions& options);

}  // namespace paceline::core
