#include "paceline/sync/bsp.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::sync {

Decision BSP::joined(WorkerId worker, Time) {
  away_.erase(worker);
  waiting_.insert(worker);
  if (given_out() == batches()) return {.reason = cat("worker ", worker, " waits; ", progress())};
  waiting_.erase(worker);
  computing_.insert(worker);
  return {.release = {worker}, .reason = cat("worker ", worker, " joins; ", progress())};
}

Decision BSP::pushed(const PushId& push, Time) {
  computing_.erase(push.worker);
  waiting_.insert(push.worker);
  pushes_.push_back(push);
  return go_on(cat("worker ", push.worker, " pushed"));
}

Decision BSP::away(WorkerId worker, Time) {
  computing_.erase(worker);
  waiting_.erase(worker);
  away_.insert(worker);
  return go_on(cat("worker ", worker, " is away"));
}

Decision BSP::left(WorkerId worker, Time) {
  const bool was_in = away_.erase(worker) == 0;
  computing_.erase(worker);
  waiting_.erase(worker);
  const bool is_last = was_in && computing_.empty() && waiting_.empty();
  if (is_last && !pushes_.empty()) return make_barrier();
  return go_on(cat("worker ", worker, " left"));
}

std::string BSP::progress() const {
  return cat("superstep ", superstep_, " has ", pushes_.size(), " of ", batches(), " gradients");
}

// Gives out the missing batches, or makes the barrier if it is due.
Decision BSP::go_on(std::string reason) {
  Decision decision{.reason = cat(reason, "; ", progress())};
  while (given_out() < batches() && !waiting_.empty()) {
    const WorkerId worker = *waiting_.begin();
    computing_.insert(waiting_.extract(waiting_.begin()));
    decision.release.push_back(worker);
    decision.reason += cat("; worker ", worker, " computes a missing one");
  }
  const bool is_due = !pushes_.empty() && pushes_.size() == batches();
  return is_due ? make_barrier() : decision;
}

Decision BSP::make_barrier() {
  std::ranges::sort(pushes_);
  Decision decision{.apply = {{pushes_}},
                    .release = {waiting_.begin(), waiting_.end()},
                    .reason = cat("barrier of superstep ", superstep_, ": the mean of ",
                                  pushes_.size(), " pushes, ", waiting_.size(), " workers go on")};
  computing_ = std::exchange(waiting_, {});
  pushes_.clear();
  ++superstep_;
  return decision;
}

}  // namespace paceline::sync
