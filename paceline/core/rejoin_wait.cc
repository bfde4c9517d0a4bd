#include "paceline/core/rejoin_wait.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::core {

bool RejoinWait::holds(Outbox& out) {
  const std::size_t before = std::exchange(workers_, machines_.present_workers().size());
  if (deadline_ && workers_ > before) deadline_ = std::max(*deadline_, out.now() + timeouts_.start);
  if (!deadline_ && machines_.may_regain_workers()) {
    deadline_ = out.now() + timeouts_.rejoin;
    out.log(Level::Warning,
            cat("the run has no worker, and waits up to ", fixed(to_seconds(timeouts_.rejoin), 0),
                " s for a machine to come back (cluster.rejoin_timeout). Ctrl+C saves the model "
                "and ends the run"));
  }
  return deadline_ && out.now() < *deadline_;
}

std::string RejoinWait::advice() const {
  if (!deadline_) return {};
  return ". No worker has come back in time. To wait longer, add --set "
         "cluster.rejoin_timeout=SECONDS";
}

}  // namespace paceline::core
