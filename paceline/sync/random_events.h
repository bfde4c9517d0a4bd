#pragma once

#include <cstdint>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// Generates random events for a policy. Most are what a healthy cluster sends: workers join, die,
// return and leave for good. The rest make no sense: repeated events, pushes without a release, old
// pushes, second joins and leaves, and time that stands still or goes back.
class RandomEvents {
 public:
  // Worker ids run from 0 to workers - 1, and workers >= 1. The caller must pass each event to
  // `policy` before it asks for the next one.
  RandomEvents(Rng rng, std::uint32_t workers, const PolicyBase& policy)
      : rng_(rng), workers_(workers), policy_(policy) {}

  Event next() {
    if (rng_.chance(1, 2)) now_ += rng_.between(1, 7);
    Event event{{}, choose()};
    if (!told_.empty() && rng_.chance(1, 16)) event = told_[rng_.below(told_.size())];
    event.now = Time{rng_.chance(1, 20) ? rng_.between(-5, now_) : now_};
    told_.push_back(event);
    return event;
  }

 private:
  decltype(Event::what) choose() {
    const WorkerId anybody{static_cast<std::uint32_t>(rng_.below(workers_))};
    const std::uint64_t dice = rng_.below(100);
    if (dice < 4) return Pushed{next_push(anybody)};
    if (dice < 7) return Pushed{newest(anybody)};
    if (dice < 13) return Left{anybody, rng_.chance(1, 2)};
    if (dice < 22) return Joined{anybody};
    std::vector<WorkerId> released;
    for (WorkerId id{0}; id.value < workers_; ++id.value) {
      const PolicyBase::Worker* const worker = policy_.find(id);
      if (worker != nullptr && worker->released) released.push_back(id);
    }
    if (released.empty()) return Joined{anybody};
    return Pushed{next_push(released[rng_.below(released.size())])};
  }

  PushId newest(WorkerId id) const {
    const PolicyBase::Worker* const worker = policy_.find(id);
    return worker != nullptr && worker->newest ? *worker->newest : PushId{id, 1, 0};
  }
  PushId next_push(WorkerId id) {
    const PushId before = newest(id);
    if (rng_.chance(1, 8)) return {id, before.incarnation + 1, 0};
    return {id, before.incarnation, before.step + 1};
  }

  Rng rng_;
  std::uint32_t workers_;
  const PolicyBase& policy_;
  std::vector<Event> told_;
  std::int64_t now_ = 0;
};

}  // namespace paceline::sync
