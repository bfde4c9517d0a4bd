#include "paceline/sync/dssp_literal.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/sync/limits.h"

namespace paceline::sync {

std::string LiteralDSSP::spec() const { return cat("dssp_literal:", staleness(), "-", high_); }
std::string LiteralDSSP::bound() const { return cat("range ", staleness(), " to ", high_); }

Decision LiteralDSSP::joined(WorkerId worker, Time now) {
  workers_[worker] = {.last = now};
  return SSP::joined(worker, now);
}

Decision LiteralDSSP::pushed(const PushId& push, Time now) {
  Worker& state = workers_[push.worker];
  state.interval = std::min(now - state.last, kMaxInterval);
  state.last = now;
  return SSP::pushed(push, now);
}

// Implements lines 4 to 14 of Algorithm 1.
bool LiteralDSSP::runs_ahead(WorkerId worker, std::string& why) {
  Worker& state = workers_[worker];
  if (state.extra > 0) {
    --state.extra;
    why = cat("; ", state.extra, " extra steps left");
    return true;
  }
  const bool is_fastest = gap(worker) == order().rbegin()->first - order().begin()->first;
  if (is_fastest && gap(worker) > staleness()) state.extra = grant(worker, why);
  return state.extra > 0;
}

Step LiteralDSSP::grant(WorkerId worker, std::string& why) {
  // Among the slowest workers, pick the one whose last push is oldest.
  std::pair<Time, WorkerId> slowest{Time::max(), {}};
  for (const auto& [clock, id] : order()) {
    if (clock > order().begin()->first) break;
    slowest = std::min(slowest, {workers_[id].last, id});
  }
  const Worker& slowest_one = workers_[slowest.second];
  if (!slowest_one.interval) {
    why = cat("; worker ", slowest.second, " has not pushed yet, so nothing predicts it");
    return 0;
  }
  const Pace fast{workers_[worker].last, *workers_[worker].interval};
  const Pace slow{slowest_one.last, *slowest_one.interval};
  const Step extra = dssp_extra_steps(fast, slow, high_ - staleness());
  why = cat("; granted ", extra, " extra steps by the pace of worker ", slowest.second);
  return extra;
}

Step dssp_extra_steps(const Pace& fast, const Pace& slow, Step max_extra) {
  const auto last = static_cast<std::int64_t>(max_extra);
  // An overdue push is expected now.
  const Time next = std::max(fast.last, slow.last + slow.interval);
  std::pair<Duration, std::int64_t> best{Duration::max(), 0};  // distance, extra steps
  for (std::int64_t r = 0; r <= last; ++r) {
    const Time stop = fast.last + r * fast.interval;
    // Try the slow worker's push at or before `stop`, and the push after it.
    const auto k = stop > next ? (stop - next) / std::max(slow.interval, Duration{1}) : 0;
    for (const std::int64_t push : {std::min(k, last), std::min(k + 1, last)}) {
      best = std::min(best, {std::chrono::abs(next + push * slow.interval - stop), r});
    }
  }
  return static_cast<Step>(best.second);
}

}  // namespace paceline::sync
