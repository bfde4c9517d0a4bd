#include "paceline/core/hang_detector.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
#include "paceline/core/failures.h"

namespace paceline::core {
namespace {

constexpr int kTimeoutsForWork = 10;  // In multiples of the timeout, like the next constant.
constexpr int kTimeoutsForScript = 20;
constexpr int kHangOverLongestLoad = 10;
constexpr int kHangOverStep = 20;
constexpr std::uint32_t kMaxTimeoutDoublings = 2;

}  // namespace

std::optional<Failure> HangDetector::take(WorkerId worker,
                                          const protocol::ScriptActivity& activity) {
  using Kind = protocol::ScriptActivity::Kind;
  const Time now = out_.real_time();  // The worker reports real times.
  Watched& its = watched_[worker];
  if (!its.heard || now - *its.heard > kMaxHeartbeatGap) its.heard_since = now;
  its.heard = now;
  its.is_waiting = activity.kind == Kind::Waiting;
  longest_load_ = std::max(longest_load_, duration_of(activity.longest_load_nanoseconds));
  if (its.is_waiting || timeout_ == Duration{}) return std::nullopt;

  const Duration reported = duration_of(activity.nanoseconds);
  const Duration lasted = std::min(reported, now - its.heard_since);
  const Duration idle = std::min(lasted, duration_of(activity.idle_nanoseconds));
  const bool is_loading = activity.kind == Kind::Loading;
  const Diagnosis diagnosis =
      is_loading ? judge_load(worker, lasted, idle, activity.longest_load_nanoseconds == 0)
                 : judge_own_code(worker, lasted, idle);
  if (diagnosis == Diagnosis::Healthy) return std::nullopt;

  const std::string what = is_loading
                               ? cat("its loader has given no batch for ", seconds_text(reported))
                               : cat("its script has made no step for ", seconds_text(reported));
  const std::string stack = cat("Its Python stack goes to logs/worker-", worker,
                                ".log in the run's folder on its machine");
  if (diagnosis == Diagnosis::Slow) {
    if (std::exchange(its.is_named, true)) return std::nullopt;
    out_.log(Level::Warning,
             cat(name_of(stats_, worker), " is still working, but ", what, ". ", stack));
    out_.send(worker_node(worker), protocol::Interrupt{what, false});
    return std::nullopt;
  }
  // A broken link may have lost the first Interrupt, so the worker gets one with each heartbeat.
  const bool is_known = its.interrupted && now - reported < *its.interrupted;
  if (!is_known) {
    its.interrupted = now;
    ++its.hangs;
    raise_alert(
        stats_, out_, AlertKind::Hang, worker,
        cat(name_of(stats_, worker), " hangs: ", what, ". The run ends its process. ", stack),
        "If such a pause is normal, raise cluster.hang_after");
  }
  out_.send(worker_node(worker), protocol::Interrupt{what, true});
  if (is_known) return std::nullopt;
  return failure_of(worker_node(worker), FailureCause::Hang, what);
}

// A worker that has hung before gets more time, in case its loader only pauses for long.
HangDetector::Diagnosis HangDetector::judge_load(WorkerId worker, Duration lasted, Duration idle,
                                                 bool is_first) const {
  const Duration usual = std::max(kHangOverLongestLoad * longest_load_,
                                  kHangOverStep * stats_.workers[worker.value].compute);
  if (lasted <= usual) return Diagnosis::Healthy;
  if (is_first) {  // The loader may fill a buffer, or skip to its place in a stream.
    if (idle > kTimeoutsForWork * timeout_) return Diagnosis::Hung;
    return lasted > kTimeoutsForScript * timeout_ ? Diagnosis::Slow : Diagnosis::Healthy;
  }
  const int factor = 1 << std::min(watched_.at(worker).hangs, kMaxTimeoutDoublings);
  const bool is_hung = idle > factor * timeout_ || lasted > kTimeoutsForWork * timeout_;
  return is_hung ? Diagnosis::Hung : Diagnosis::Healthy;
}

// A worker that is idle waits anyway, also while the main script does what follows its training.
HangDetector::Diagnosis HangDetector::judge_own_code(WorkerId worker, Duration lasted,
                                                     Duration idle) const {
  const Duration limit = kTimeoutsForScript * timeout_;
  if (lasted <= limit || stats_.phase != Phase::Training) return Diagnosis::Healthy;
  const bool others_wait = std::ranges::any_of(watched_, [&](const auto& each) {
    const WorkerStats::State state = stats_.workers[each.first.value].state;
    return each.second.is_waiting && state != WorkerStats::State::Out &&
           state != WorkerStats::State::Idle;
  });
  const bool blocks_others = others_wait && out_.real_time() - stats_.last_applied > limit;
  const bool is_late = stats_.workers[worker.value].state == WorkerStats::State::Late;
  if (!blocks_others && !is_late) return Diagnosis::Healthy;
  if (idle > limit) return Diagnosis::Hung;
  return idle < limit / 2 ? Diagnosis::Slow : Diagnosis::Healthy;
}

}  // namespace paceline::core
