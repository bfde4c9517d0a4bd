#include "paceline/core/ps/coordinator/tuner.h"

#include <algorithm>
#include <chrono>
#include <utility>

namespace paceline::core::ps {
namespace {

constexpr std::uint64_t kMinMergesPerEpoch = 15;
constexpr std::uint64_t kMaxTunedSteps = 500;
// A window has at least so many merges, and lasts at least so long.
constexpr std::uint64_t kMinWindowMerges = 8;
constexpr Duration kMinWindow = std::chrono::milliseconds(500);
constexpr Duration kForgetAttemptAfter = std::chrono::minutes(1);
// A report counts for 18 minutes at most, so that no peer can make the sums overflow.
constexpr Duration kMaxReport{std::int64_t{1} << 40U};

}  // namespace

std::uint64_t max_local_steps(const RunLength& run) {
  const std::uint64_t superstep = std::max<std::uint64_t>(run.superstep, 1);
  if (run.budget == 0) return run.epoch / kMinMergesPerEpoch / superstep;
  const std::uint64_t due = kMinMerges - std::min(kMinMerges - 1, run.merges);
  const std::uint64_t left = run.budget - std::min(run.budget, run.applied);
  return std::min(run.budget / kMinMerges, left / due) / superstep;
}

std::string_view advice_for_slow_network(Compression compression) {
  if (compression == Compression::LowRank) return "A longer run helps";
  return compression == Compression::Int8 ? "A longer run or sync.compression = \"lowrank\" helps"
                                          : "A longer run or sync.compression = \"int8\" helps";
}

void LocalStepTuner::observe(Duration worked, Duration waited) {
  window_.worked += std::min(worked, kMaxReport);
  window_.waited += std::min(waited, kMaxReport);
}

std::optional<LocalStepTuner::Proposal> LocalStepTuner::propose(Time now, std::uint64_t local_steps,
                                                                std::uint64_t limit) {
  if (window_.merges < kMinWindowMerges || now - window_.since < kMinWindow) return std::nullopt;
  const Window window = std::exchange(window_, {.since = now});
  const Duration total = window.worked + window.waited;
  if (total == Duration{}) return std::nullopt;
  const double waiting = to_seconds(window.waited) / to_seconds(total);
  if (now - attempt_.at > kForgetAttemptAfter) attempt_ = {};
  const bool has_grown = std::exchange(attempt_.is_new, false);
  const bool has_helped =
      waiting < 0.85 * attempt_.wait_share || 1 - waiting > 1.1 * (1 - attempt_.wait_share);
  std::uint64_t next = local_steps;
  if (waiting > kMaxWaitShare && has_grown && !has_helped) {  // Workers wait for something else.
    next = std::exchange(attempt_.too_few, 0);
    attempt_.is_in_vain = true;
  } else if (waiting > kMaxWaitShare && !attempt_.is_in_vain) {
    attempt_ = {.at = now, .too_few = local_steps, .wait_share = waiting, .is_new = true};
    next += (local_steps + 1) / 2;
  } else if (waiting < kMaxWaitShare / 2 && local_steps > attempt_.too_few) {
    next = std::max(local_steps - (local_steps + 7) / 8, attempt_.too_few + 1);
  }
  limit = std::min(limit, kMaxTunedSteps);
  const bool is_limited = next > limit && waiting > kMaxWaitShare;
  return Proposal{.local_steps = std::max<std::uint64_t>(std::min(next, limit), 2),
                  .wait_share = waiting,
                  .limit = limit,
                  .is_limited = is_limited,
                  .is_first_limit = is_limited && !std::exchange(was_limited_, true)};
}

}  // namespace paceline::core::ps
