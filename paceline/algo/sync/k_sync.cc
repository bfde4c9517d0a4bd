#include "paceline/algo/sync/k_sync.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::sync {

std::string KSync::spec() const { return cat("k_sync:", k_); }

Decision KSync::joined(WorkerId worker, Time) {
  waits_[worker] = false;
  return {.release = {worker}, .reason = cat("worker ", worker, " joins superstep ", superstep_)};
}

Decision KSync::pushed(const PushId& push, Time) {
  waits_[push.worker] = true;
  ++waiting_;
  pushes_.insert(push);
  return close_if_due(
      cat("worker ", push.worker, " waits at the barrier of superstep ", superstep_));
}

Decision KSync::left(WorkerId worker, Time) {
  if (waits_[worker]) --waiting_;
  waits_.erase(worker);
  return close_if_due(cat("worker ", worker, " left"));
}

Decision KSync::close_if_due(std::string reason) {
  const bool is_due = !pushes_.empty() && (pushes_.size() >= k_ || waiting_ == waits_.size());
  if (!is_due) return {.reason = std::move(reason)};
  Decision decision{.apply = {{{pushes_.begin(), pushes_.end()}}}};
  for (const auto& [worker, waits] : waits_) {
    (waits ? decision.release : decision.cancel).push_back(worker);
  }
  decision.reason = cat("barrier of superstep ", superstep_, ": ", pushes_.size(), " pushes, ",
                        decision.cancel.size(), " cancelled");
  std::erase_if(waits_, [](const auto& member) { return !member.second; });
  for (auto& [worker, waits] : waits_) waits = false;
  waiting_ = 0;
  pushes_.clear();
  ++superstep_;
  return decision;
}

}  // namespace paceline::sync
