#include "paceline/sync/ssp.h"

#include "paceline/base/text.h"

namespace paceline::sync {

std::string SSP::spec() const { return cat("ssp:", staleness_); }
std::string SSP::bound() const { return cat("bound ", staleness_); }

Decision SSP::joined(WorkerId worker, Time) {
  const Step clock = order_.empty() ? 0 : order_.begin()->first;
  clocks_[worker] = clock;
  order_.insert({clock, worker});
  return {.release = {worker},
          .reason = cat("worker ", worker, " joins at clock ", clock, ", the slowest")};
}

Decision SSP::pushed(const PushId& push, Time) {
  const WorkerId worker = push.worker;
  Step& clock = clocks_[worker];
  order_.erase({clock, worker});
  order_.insert({++clock, worker});

  Decision decision{.apply = {{{push}}}};
  std::string why;
  if (runs_ahead(worker, why)) {
    decision.release.push_back(worker);
  } else {
    held_.insert({clock, worker});
  }
  release_held(decision);
  decision.reason = cat("worker ", worker, held_.contains({clock, worker}) ? " waits" : " goes on",
                        ": clock ", clock, " is ", gap(worker), " ahead of worker ",
                        order_.begin()->second, ", ", bound(), why);
  return decision;
}

Decision SSP::left(WorkerId worker, Time) {
  held_.erase({clocks_[worker], worker});
  order_.erase({clocks_[worker], worker});
  Decision decision;
  release_held(decision);
  decision.reason = cat("worker ", worker, " left and counts no more; ", decision.release.size(),
                        " workers go on for it");
  return decision;
}

void SSP::release_held(Decision& decision) {
  while (!held_.empty() && gap(held_.begin()->second) <= staleness_) {
    const WorkerId worker = held_.begin()->second;
    held_.erase(held_.begin());
    decision.release.push_back(worker);
  }
}

}  // namespace paceline::sync
