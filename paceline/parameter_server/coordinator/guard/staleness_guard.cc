#include "paceline/parameter_server/coordinator/guard/staleness_guard.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
#include "paceline/parameter_server/coordinator/guard/instability.h"
#include "paceline/parameter_server/coordinator/guard/synchronous_rounds.h"
#include "paceline/parameter_server/coordinator/samples/leased_samples.h"

namespace paceline::parameter_server {
namespace {

// Adam's steps do not grow with the gradient, so they cannot feed such an oscillation.
bool needs_guard(const SharedParts& run) {
  return run.options.has_staleness_guard && run.strategy.policy().is_asynchronous() &&
         std::ranges::count(run.roster.optimizer_configs(), "sgd",
                            &protocol::OptimizerConfig::name) > 0;
}

}  // namespace

StalenessGuard::StalenessGuard(SharedParts& run, const Ledger& ledger, const UpdateRule& rule,
                               const protocol::GuardState& state)
    : options_(run.options),
      out_(run.out),
      roster_(run.roster),
      ledger_(ledger),
      rule_(rule),
      stats_(run.stats),
      is_active_(needs_guard(run)),
      state_(is_active_ ? state : protocol::GuardState{}),
      norms_(options_.clip_spikes) {
  // New servers know nothing of the guard, but the run's statistics do.
  const bool has_returned =
      std::ranges::count(stats_.pushes.differences, kReturnKind, &core::Difference::kind) > 0;
  if (has_returned && state_ == protocol::GuardState{}) state_.stage = Stage::Synchronous;
  if (state_.stage == Stage::Synchronous) record_return();
}

std::optional<core::Stop> StalenessGuard::watch(protocol::Update& update, Version version,
                                                std::span<const PendingPush> pushes) {
  if (is_active_ && state_.stage == Stage::Watching) follow(update, version, pushes);
  if (state_.stage != Stage::Synchronous) update.calm = state_.calm;
  // The parts of one unusual batch are all huge, and must not count as an explosion.
  const PendingPush& largest = *std::ranges::max_element(pushes, {}, &PendingPush::norm);
  return norms_.take(largest) ? handle_explosion(update, largest.id.worker) : std::nullopt;
}

// A beginning oscillation spoils the weights before it raises the loss. So the servers keep their
// copy for a while, unless the model has clearly improved.
bool StalenessGuard::needs_copy(Version version) const {
  constexpr Version kMinUpdates = 8;
  constexpr double kUsualSteps = 50;
  constexpr double kClearGain = 0.4;
  if (state_.calm == 0) return true;
  if (!is_calm(state_) || version < state_.calm + kMinUpdates) return false;
  return copy_.steps >= kUsualSteps ||
         (copy_.loss && *copy_.loss - state_.loss > kClearGain * std::abs(*copy_.loss));
}

void StalenessGuard::follow(protocol::Update& update, Version version,
                            std::span<const PendingPush> pushes) {
  if (needs_copy(version)) {
    state_.calm = version;
    state_.calm_at = ledger_.applied_units();
    copy_ = {};
  }
  const double share =
      update.backdating.value_or(protocol::Backdating{}).share / static_cast<double>(pushes.size());
  for (const PendingPush& push : pushes) {
    const auto norm = push.trained.empty() ? std::nullopt : std::optional(push.norm);
    observe(state_, {norm, push.reduction.loss, share});
    copy_.steps += share;
    if (!copy_.loss && state_.losses > 0) copy_.loss = state_.loss;
    if (!is_unstable(state_)) continue;
    if (has_stale_gradients()) {
      state_.stage = Stage::Returning;
      return;
    }
    state_ = {.calm = state_.calm, .calm_at = state_.calm_at};  // One machine would do the same.
  }
}

// A clipped gradient may be huge without any harm.
std::optional<core::Stop> StalenessGuard::handle_explosion(const protocol::Update& update,
                                                           WorkerId worker) {
  const bool is_clipped = update.max_norm > 0 || update.max_value > 0;
  if (is_returning()) return std::nullopt;
  if (is_active_ && state_.stage == Stage::Watching && has_stale_gradients()) {
    if (!is_clipped) state_.stage = Stage::Returning;
    return std::nullopt;
  }
  const std::string when = cat(" after ", ledger_.applied_units(), " ", options_.unit());
  if (is_active_ && !is_clipped) {
    return core::Stop{ExitCode::Failed,
                      cat("training has diverged", when,
                          ", although no gradient was stale. Lower the learning rate")};
  }
  if (!std::exchange(has_warned_, true)) {
    core::raise_alert(
        stats_, out_, core::AlertKind::Divergence, worker,
        cat("training seems to diverge", when, ": the gradients are far larger than at the start"),
        "Lower the learning rate");
  }
  return std::nullopt;
}

protocol::Update StalenessGuard::restore() {
  state_.stage = Stage::Synchronous;
  state_.returned_at = ledger_.applied_units();
  norms_.forget_growth();
  core::raise_alert(stats_, out_, core::AlertKind::Divergence, roster_.machines().main(),
                    record_return(),
                    "That is slower. A lower learning rate may keep the policy's speed");
  return {.calm = state_.calm, .restores = true};
}

std::string StalenessGuard::record_return() {
  std::string text = cat("stale gradients made SGD unstable, so the run undid the updates from ",
                         state_.calm_at, " to ", state_.returned_at, " ", options_.unit(),
                         ", and continued without stale gradients");
  core::add_reason(stats_.pushes.differences, {kReturnKind, text});
  return text;
}

// A round is one step of a script, so it takes only as many workers as can share a batch.
std::unique_ptr<sync::SyncPolicy> StalenessGuard::make_policy(const sync::SyncPolicy& replaced) {
  constexpr std::uint64_t kAll = std::numeric_limits<std::uint32_t>::max();
  has_policy_ = true;
  return std::make_unique<SynchronousRounds>(replaced,
                                             is_script() ? roster_.split().parts(kAll) : kAll);
}

// Without stale gradients, a batch is a whole step, however many workers the run has.
Weights StalenessGuard::weigh(const Assignment& assignment,
                              std::span<const PendingPush> pushes) const {
  Weights weights = assignment.weigh(pushes);
  if (!is_synchronous() || !is_script()) return weights;
  std::uint64_t positions = 0;
  for (const PendingPush& push : pushes) positions += count_of(push.trained);
  weights.share = static_cast<double>(positions) / static_cast<double>(assignment.step_size());
  weights.steps = 1;
  return weights;
}

}  // namespace paceline::parameter_server
