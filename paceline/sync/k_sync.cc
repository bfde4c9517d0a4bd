#include "paceline/sync/k_sync.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::sync {

std::string KSync::spec() const { return cat("k_sync:", k_); }

Decision KSync::joined(WorkerId worker, Time) {
  computing_.insert(worker);
  return {.release = {worker}, .reason = cat("worker ", worker, " joins superstep ", superstep_)};
}

Decision KSync::pushed(const PushId& push, Time) {
  computing_.erase(push.worker);
  waiting_.insert(push.worker);
  pushes_.insert(push);
  return close_if_due(
      cat("worker ", push.worker, " waits at the barrier of superstep ", superstep_));
}

Decision KSync::left(WorkerId worker, Time) {
  computing_.erase(worker);
  waiting_.erase(worker);
  return close_if_due(cat("worker ", worker, " left"));
}

Decision KSync::close_if_due(std::string reason) {
  const bool is_due = !pushes_.empty() && (pushes_.size() >= k_ || computing_.empty());
  if (!is_due) return {.reason = std::move(reason)};
  Decision decision{.apply = {{{pushes_.begin(), pushes_.end()}}},
                    .cancel = {computing_.begin(), computing_.end()},
                    .release = {waiting_.begin(), waiting_.end()},
                    .reason = cat("barrier of superstep ", superstep_, ": ", pushes_.size(),
                                  " pushes, ", computing_.size(), " cancelled")};
  computing_ = std::exchange(waiting_, {});
  pushes_.clear();
  ++superstep_;
  return decision;
}

}  // namespace paceline::sync
