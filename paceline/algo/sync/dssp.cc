#include "paceline/algo/sync/dssp.h"

#include <algorithm>
#include <utility>

#include "paceline/algo/sync/limits.h"
#include "paceline/base/text.h"

namespace paceline::sync {
namespace {

// Predicts the slow worker's next push. An overdue push is expected now.
Time next_push(const Pace& fast, const Pace& slow) {
  return std::max(fast.last, slow.last + slow.interval);
}

}  // namespace

std::string DSSP::spec() const {
  return cat(form_ == Form::Bounded ? "dssp:" : "dssp_literal:", staleness(), "-", high_);
}
std::string DSSP::bound() const { return cat("range ", staleness(), " to ", high_); }

Decision DSSP::joined(WorkerId worker, Time now) {
  workers_[worker] = {.released = now, .last = now};
  return SSP::joined(worker, now);
}

Decision DSSP::pushed(const PushId& push, Time now) {
  Worker& state = workers_[push.worker];
  const Time began = form_ == Form::Bounded ? state.released : state.last;
  state.interval = std::min(now - began, kMaxInterval);
  state.last = now;
  return SSP::pushed(push, now);
}

void DSSP::let_go(WorkerId worker, Time now) {
  workers_[worker].released = now;
  workers_[worker].extra = 0;
}

// Implements lines 4 to 14 of Algorithm 1.
bool DSSP::runs_ahead(WorkerId worker, Time now, std::string& why) {
  Worker& state = workers_[worker];
  const bool is_above = gap(worker) > staleness();
  if (form_ == Form::Bounded && (!is_above || gap(worker) > high_)) return false;
  if (state.extra > 0) {
    --state.extra;
    why = cat("; ", state.extra, " extra steps left");
  } else {
    const bool is_fastest = gap(worker) == order().rbegin()->first - order().begin()->first;
    const Step granted = is_above && is_fastest ? grant(worker, why) : 0;
    if (granted == 0) return false;
    state.extra = form_ == Form::Bounded ? granted - 1 : granted;
  }
  state.released = now;
  return true;
}

Step DSSP::grant(WorkerId worker, std::string& why) {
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
  const Step range = high_ - staleness();
  if (form_ == Form::AsPrinted) {
    const Step r = dssp_extra_steps(fast, slow, range);
    why = cat("; granted ", r, " extra steps by the pace of worker ", slowest.second);
    return r;
  }
  const Step ahead = gap(worker);
  const Step r = dssp_extra_steps(fast, slow, std::min(range, high_ - ahead + 1));
  // After r more steps, this worker waits for r + ahead - low more pushes of the slowest worker.
  const auto pushes = static_cast<std::int64_t>(r + ahead - staleness());
  const Duration wait = next_push(fast, slow) + (pushes - 1) * slow.interval - fast.last -
                        static_cast<std::int64_t>(r) * fast.interval;
  why = cat("; granted ", r, " extra steps, then a predicted wait of ",
            fixed(to_seconds(std::max(wait, Duration{})), 3), " s for worker ", slowest.second);
  return r;
}

Step dssp_extra_steps(const Pace& fast, const Pace& slow, Step most) {
  const auto last = static_cast<std::int64_t>(most);
  const Time next = next_push(fast, slow);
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
