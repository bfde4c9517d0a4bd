#include "paceline/lockstep/coordinator/barrier/sync_points.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::lockstep {
namespace {

constexpr double kNotableDelayShare = 0.1;

}  // namespace

protocol::Finding slow_main_note(const RunState& run, WorkerId fastest,
                                 const std::string& problem) {
  const WorkerId main = run.roster.main();
  const bool can_lead_only = run.roster.is_remote(fastest) && !run.roster.is_remote(main);
  return {
      protocol::Finding::Effect::Note, "slow_main",
      cat(problem, ". Make the ", run.machines.share_a_host(main, fastest) ? "device" : "machine",
          " of ", name_of(run.stats, fastest), " the first one",
          can_lead_only ? ", or add -np 0" : "")};
}

// A script that starts again first names a step that the run has passed.
void SyncPoints::take(const protocol::Report& report_of_main) {
  const std::uint64_t step = report_of_main.sync_step;
  sync_step_ = step == 0 ? 0 : std::max(sync_step_, step);
  if (!report_of_main.has_ended) absent_since_.reset();
}

// The new main script may have passed the sync point already. It then waits, and reports no more.
SyncPoints::Remark SyncPoints::update_main() {
  if (std::exchange(main_, run_.roster.main()) == run_.roster.main()) return {};
  const Member* const main = run_.roster.find(main_);
  if (main == nullptr || !main->report) return {};
  const std::uint64_t awaited = sync_step_;
  take(*main->report);
  const bool has_passed = awaited > 0 && awaited <= run_.progress.step() && sync_step_ != awaited;
  return has_passed ? absence() : Remark{};
}

std::uint64_t SyncPoints::limit() const {
  const std::uint64_t until = run_.progress.loop().until;
  return sync_step_ == 0 ? until : std::min(until, sync_step_);
}

SyncPoints::Need SyncPoints::need(const protocol::Position& best, bool is_epoch_over) const {
  using enum Need::Kind;
  const auto [run_epoch, until] = run_.progress.loop();
  const bool is_at_sync_step = best.step >= limit() && best.step < until;
  // Scripts that leave their loop early are in the next epoch before the run knows of the end.
  const std::uint64_t last_epoch = std::min(run_epoch, trained_epoch_.value_or(run_epoch));
  const bool is_reached = is_epoch_over || is_at_sync_step || last_epoch < run_epoch;
  const Member* const main = run_.roster.find(run_.roster.main());
  if (main == nullptr || !main->is_available()) {
    const Duration absent = run_.out.now() - absent_since_.value_or(run_.out.now());
    // A lost host may come back before the agents have found a successor. A loop that counts would
    // then have missed these steps.
    const bool is_expected =
        !run_.liveness.is_gone(run_.roster.main()) || job_.script.auditing.may_count;
    const bool may_return = is_expected && absent < run_.options.timeouts.start;
    if (may_return && (is_reached || run_.options.awaits_restart)) return {Restart};
    return {is_reached ? Skip : Nothing};
  }
  const std::uint64_t epoch = main->report->epoch;
  if (main->has_weights(best) && epoch < run_epoch) return {EpochOver, epoch};
  if (!is_reached || epoch > run_epoch) return {};
  if (epoch < last_epoch) return {EpochOver, last_epoch};
  if (epoch < run_epoch) return {main->has_left_loop() ? Time : Replica};
  if (!is_at_sync_step && !is_epoch_over) return {};
  if (!main->has_weights(best)) return {Replica};
  return {is_at_sync_step ? Time : Nothing};
}

SyncPoints::Remark SyncPoints::note(Need need) {
  const Member* const main = run_.roster.find(run_.roster.main());
  const bool is_absent = main == nullptr || !main->is_available();
  if (is_absent) waits_since_.reset();
  std::optional<Time>& since = is_absent ? absent_since_ : waits_since_;
  if (need.kind != Need::Kind::Nothing && !since) since = run_.out.now();
  return need.kind == Need::Kind::Skip ? absence() : Remark{};
}

SyncPoints::Remark SyncPoints::absence() const {
  return protocol::Finding{protocol::Finding::Effect::Unchecked, "main_absent",
                           cat("the main worker was away at step ", run_.progress.step(),
                               ", so its script could not validate, save or stop there")};
}

SyncPoints::Remark SyncPoints::resume() {
  trained_epoch_ = run_.progress.loop().epoch;
  if (sync_step_ <= run_.progress.step()) sync_step_ = 0;
  const auto since = std::exchange(waits_since_, std::nullopt);
  return since ? count_delay(run_.out.now() - *since) : Remark{};
}

// Adds up the time that a slow main worker has cost at sync points. The fastest worker would need
// time to validate too, so only the difference counts.
SyncPoints::Remark SyncPoints::count_delay(Duration waited) {
  const auto batch_seconds = [&](WorkerId worker) {
    const std::optional<sync::StepTime> time = run_.step_times.of(worker);
    return time ? time->of(job_.script.global_batch) : HUGE_VAL;
  };
  const WorkerId main = run_.roster.main();
  const WorkerId fastest = std::ranges::min(run_.roster.present(), {}, batch_seconds);
  const bool is_unmeasured = job_.plan.shares.contains(main) && !run_.step_times.of(main);
  if (is_unmeasured || batch_seconds(fastest) >= batch_seconds(main)) return {};
  delay_ += to_seconds(waited) * (1 - batch_seconds(fastest) / batch_seconds(main));
  const double elapsed = to_seconds(run_.out.real_time() - run_.progress.started());
  if (delay_ < std::max(kNotableDelay, kNotableDelayShare * elapsed)) return {};
  return slow_main_note(run_, fastest,
                        cat("the run has lost ", fixed(delay_, 0), " of ", fixed(elapsed, 0),
                            " s, because the main worker validates and saves slowly"));
}

}  // namespace paceline::lockstep
