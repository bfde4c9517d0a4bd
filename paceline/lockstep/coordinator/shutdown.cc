#include "paceline/lockstep/coordinator/shutdown.h"

#include <algorithm>
#include <string>

#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kDrainTimeout =
    std::chrono::seconds(5);  // Time for open rounds beyond their steps.
constexpr Duration kFetchTimeout = std::chrono::seconds(60);
constexpr const char* kResultLost =
    "the workers that had the last model were lost before they gave it";

}  // namespace

void Shutdown::overrule(const core::Stop& reason) {
  if (needs_result()) reason_ = reason;
}

std::optional<core::Stop> Shutdown::advance(Training& training) {
  Snapshots& snapshots = training.replication().snapshots;
  if (!is_saving_) {
    if (!fetch_last(training)) return std::nullopt;
    if (!snapshots.replica()) return reason_;
    if (needs_result() && is_result(run_.roster, snapshots.replica()->position))
      snapshots.drop_optimizer();
    snapshots.write(needs_result() ? core::Save::When::Complete : core::Save::When::Stopped);
    is_saving_ = true;
  }
  return snapshots.is_writing() ? std::nullopt : std::optional(reason_);
}

// No agent starts a worker once the run ends, so a worker that is still missing has no model.
std::optional<core::Stop> Shutdown::advance_without_script() const {
  if (!run_.liveness.has_no_workers() && run_.out.now() - since_ < run_.options.timeouts.silence)
    return std::nullopt;
  return has_missed_the_end() ? core::failed_stop(kResultLost, core::StopCause::ResultLost)
                              : reason_;
}

// Returns true if the coordinator will get no better replica.
bool Shutdown::fetch_last(Training& training) {
  const Duration passed = run_.out.now() - since_;
  const Duration waited = passed - from_seconds(3 * training.job().plan.step_seconds);
  // If the main script has ended, the others usually end a few steps later by themselves.
  const Duration timeout = needs_result() ? kDrainTimeout : Duration{};
  if (!needs_result() || waited > timeout) training.wind_down(Training::StopMode::Flush);
  const Duration limit = std::min(kFetchTimeout, run_.options.timeouts.save);
  // Until the last merge, only a worker itself has its steps.
  const Duration last_merges = needs_result() ? limit / 2 : 2 * kDrainTimeout;
  if (waited > timeout + (merges(run_.progress.mode()) ? last_merges : kDrainTimeout))
    training.wind_down(Training::StopMode::Cancel);
  if (passed < timeout && awaits_main_worker(training)) return false;
  const bool is_secure = training.fetch_last(needs_result());
  // A replica may need long on a slow link. The other half of the time is for writing it.
  const bool is_arriving =
      training.replication().snapshots.is_receiving() && waited <= run_.options.timeouts.save / 2;
  if (!is_secure && (waited <= limit || is_arriving)) return false;
  // After an error or an interruption, the checkpoint is the result.
  if (is_secure && needs_result() && run_.roster.has_main_ended()) training.note_early_end();
  if (run_.progress.failure()) {
    reason_ = *run_.progress.failure();
  } else if (!is_secure || lacks_the_result(training)) {
    std::string problem =
        is_secure ? kResultLost : cat("no worker gave its model within ", seconds_text(waited));
    overrule(core::failed_stop(problem,
                               is_secure ? core::StopCause::ResultLost : core::StopCause::Other));
    if (const auto& replica = training.replication().snapshots.replica())
      problem += cat("; the run saves that of step ", replica->position.step);
    run_.out.log(core::Level::Warning, problem);
  }
  return true;
}

// The agent's news that the script has ended may overtake the worker's own report.
bool Shutdown::awaits_main_worker(const Training& training) const {
  if (run_.liveness.has_no_workers() || training.ends().is_complete) return false;
  const Member* const main = run_.roster.find(run_.roster.main());
  return main == nullptr || !main->report ||
         (!run_.progress.has_begun() && !main->report->has_ended);
}

// A coordinator that takes over after the last step cannot know how far the scripts have come,
// unless one of them is still there.
bool Shutdown::has_missed_the_end() const {
  return needs_result() && run_.options.history.term > 0 && !run_.progress.has_begun();
}

bool Shutdown::lacks_the_result(Training& training) const {
  const std::optional<std::uint64_t>& ended = training.ends().trained;
  if (has_missed_the_end() && !ended) return true;
  const std::uint64_t expected = std::max(
      ended.value_or(0), needs_result() ? batches_ * training.job().script.global_batch : 0);
  const std::optional<Replica>& copy = training.replication().snapshots.replica();
  if (!copy) return expected > 0 || run_.progress.has_begun();
  return count_of(copy->position.trained) < expected;
}

}  // namespace paceline::lockstep
