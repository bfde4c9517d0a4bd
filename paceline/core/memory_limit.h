#pragma once

#include "paceline/core/io.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

// If the worker has died for lack of memory, this halves its WorkerStats::limit and raises an
// alert. The worker's next process reads the limit from the run's status. A limit never grows, so a
// worker fails at most once for each halving of the batch.
void lower_memory_limit(RunStats& stats, Outbox& out, const ProcessDied& died);

}  // namespace paceline::core
