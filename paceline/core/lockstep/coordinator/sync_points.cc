#include "paceline/core/lockstep/coordinator/sync_points.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::core::lockstep {
namespace {

// The user hears of a delay that exceeds both of these.
constexpr double kNotableDelay = 3;  // seconds
constexpr double kNotableDelayShare = 0.1;

}  // namespace

// A script that starts again first names a step that the run has passed.
void SyncPoints::take(const protocol::Report& report_of_main) {
  const std::uint64_t step = report_of_main.sync_step;
  sync_step_ = step == 0 ? 0 : std::max(sync_step_, step);
  if (!report_of_main.has_ended) absent_since_.reset();
}

std::uint64_t SyncPoints::limit(std::uint64_t until) const {
  return sync_step_ == 0 ? until : std::min(until, sync_step_);
}

// Scripts that leave their loop early are in the next epoch before the run knows of the end.
bool SyncPoints::is_reached(const View& run) const {
  return run.is_epoch_over || run.epoch > trained_epoch_.value_or(run.epoch) ||
         (run.step >= limit(run.until) && run.step < run.until);
}

SyncPoints::Need SyncPoints::need(const View& run) {
  const Presence* const main = members_.find(members_.main());
  if (main == nullptr || !main->is_willing()) {
    waits_since_.reset();
    return {is_reached(run) && waits_for_restart(run) ? Need::Kind::Time : Need::Kind::Nothing};
  }
  const Need need = need_of(*main, run);
  if (need.kind != Need::Kind::Nothing && !waits_since_) waits_since_ = out_.now();
  return need;
}

SyncPoints::Need SyncPoints::need_of(const Presence& main, const View& run) const {
  using Kind = Need::Kind;
  const std::uint64_t epoch = main.report->epoch;
  if (run.has_main_replica && epoch < run.epoch) return {Kind::EpochOver, epoch};
  if (!is_reached(run) || epoch > run.epoch) return {};
  const std::uint64_t last_epoch = std::min(run.epoch, trained_epoch_.value_or(run.epoch));
  if (epoch < last_epoch) return {Kind::EpochOver, last_epoch};
  if (epoch < run.epoch) return {main.has_left_loop() ? Kind::Time : Kind::Replica};
  const bool is_at_sync_step = run.step >= limit(run.until) && run.step < run.until;
  if (!is_at_sync_step && !run.is_epoch_over) return {};
  if (!run.has_main_replica) return {Kind::Replica};
  return {is_at_sync_step ? Kind::Time : Kind::Nothing};
}

bool SyncPoints::waits_for_restart(const View& run) {
  if (!absent_since_) absent_since_ = out_.now();
  if (!members_.is_gone(members_.main()) && out_.now() - *absent_since_ < patience_) return true;
  findings_.take({protocol::Finding::Effect::Unchecked, "main_absent",
                  cat("the main worker was away at step ", run.step,
                      ", so its script could not validate, save or stop there")});
  return false;
}

void SyncPoints::resume(std::uint64_t epoch, std::uint64_t step, const Plan& plan,
                        std::uint64_t units) {
  trained_epoch_ = epoch;
  if (sync_step_ <= step) sync_step_ = 0;
  if (const auto since = std::exchange(waits_since_, std::nullopt))
    count_delay(out_.now() - *since, plan, units);
}

// The fastest worker would have needed a part of that time too.
void SyncPoints::count_delay(Duration waited, const Plan& plan, std::uint64_t units) {
  const auto batch_seconds = [&](WorkerId worker) {
    const std::optional<sync::StepTime> time = members_.step_time(worker);
    return time ? time->of(units) : HUGE_VAL;
  };
  const WorkerId main = members_.main();
  const WorkerId fastest = std::ranges::min(members_.present(), {}, batch_seconds);
  const bool is_unmeasured = plan.shares.contains(main) && !members_.step_time(main);
  if (is_unmeasured || batch_seconds(fastest) >= batch_seconds(main)) return;
  delay_ += to_seconds(waited) * (1 - batch_seconds(fastest) / batch_seconds(main));
  const double elapsed = to_seconds(out_.now() - stats_.started);
  if (delay_ < std::max(kNotableDelay, kNotableDelayShare * elapsed)) return;
  findings_.take(
      {protocol::Finding::Effect::Note, "slow_main",
       cat("the run has lost ", fixed(delay_, 0), " of ", fixed(elapsed, 0),
           " s, because the main worker validates and saves slowly. ",
           members_.share_a_host(main, fastest) ? "Make the device of " : "Make the machine of ",
           name_of(stats_, fastest), " the first one")});
}

}  // namespace paceline::core::lockstep
