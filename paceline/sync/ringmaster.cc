#include "paceline/sync/ringmaster.h"

#include "paceline/base/text.h"

namespace paceline::sync {

std::string Ringmaster::spec() const {
  return threshold_ ? cat("ringmaster:", *threshold_) : "ringmaster";
}

Decision Ringmaster::joined(WorkerId worker, Time) {
  pulled_[worker] = version_;
  return {.release = {worker}, .reason = cat("worker ", worker, " joins")};
}

Decision Ringmaster::pushed(const PushId& push, Time) {
  const std::uint64_t staleness = version_ - pulled_[push.worker];
  const std::uint64_t threshold = threshold_.value_or(kThresholdPerWorker * pulled_.size());
  Decision decision{.release = {push.worker},
                    .reason = cat("worker ", push.worker, " goes on: staleness ", staleness,
                                  ", threshold ", threshold)};
  if (staleness < threshold) {
    decision.apply.push_back({{push}});
    ++version_;
  } else {
    decision.drop.push_back(push);
    decision.reason += "; its gradient is dropped";
  }
  pulled_[push.worker] = version_;
  return decision;
}

Decision Ringmaster::left(WorkerId worker, Time) {
  return {.reason = cat("worker ", worker, " left")};
}

}  // namespace paceline::sync
