#include "paceline/core/ps/coordinator/strategy.h"

#include <algorithm>
#include <utility>

#include "paceline/algo/sync/registry.h"
#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::ps {
namespace {

constexpr std::uint64_t kMaxRequestedLocalSteps = 1'000'000;

}  // namespace

Strategy::Strategy(const CoordinatorOptions& options, std::unique_ptr<sync::SyncPolicy> policy)
    : options_(options),
      policy_(std::move(policy)),
      requested_(options.local_steps),
      local_steps_(first_local_steps()),
      is_chosen_(!is_auto() || options.tuning.first_guess > 0 || options.history.resume ||
                 has_local_steps()) {
  PACELINE_CHECK(policy_ != nullptr, "a coordinator has a policy");
  PACELINE_CHECK(!options.split_batches || (policy_->spec() == "bsp" && options.code.empty()),
                 "split batches go with bsp and no code");
  if (!options.code.empty()) {
    PACELINE_CHECK(policy_->spec() == "bsp", "a gradient code goes with bsp");
    PACELINE_CHECK(!has_local_steps(), "a gradient code codes gradients, not local steps");
    regroup({options, Machines(options.machines, options.workers).present_workers()});
  }
  if (is_auto() && is_chosen_) policy_ = make_policy();
}

std::uint64_t Strategy::first_local_steps() const {
  if (!is_auto()) return requested_;
  if (inherited_ > 0) return inherited_;
  const std::uint64_t earlier = options_.history.before   ? options_.history.before->local_steps
                                : options_.history.resume ? options_.history.resume->local_steps
                                                          : 1;
  return earlier > 1 ? earlier : std::max<std::uint64_t>(options_.tuning.first_guess, 1);
}

std::unique_ptr<sync::SyncPolicy> Strategy::make_policy() const {
  if (requested_policy_.empty()) return options_.tuning.policy_for(local_steps_);
  return std::move(*sync::make_policy(requested_policy_, local_steps_));
}

Result<bool> Strategy::follow(const protocol::Join& join) {
  const std::uint64_t steps = join.local_steps.value_or(requested_);
  if (join.policy.empty() && steps == requested_) return false;
  if (!options_.tuning.policy_for || group_ || options_.split_batches) {
    return fail(Code::InvalidArgument, "this run trains as its configuration says");
  }
  if (steps > kMaxRequestedLocalSteps) {
    return fail(Code::InvalidArgument,
                cat("there are at most ", kMaxRequestedLocalSteps, " local steps"));
  }
  if (!join.policy.empty()) {
    if (const auto made = sync::make_policy(join.policy, steps); !made) return fail(made.error());
  }
  requested_policy_ = join.policy;
  requested_ = steps;
  choose(first_local_steps());
  return true;
}

void Strategy::inherit(std::uint64_t local_steps) {
  inherited_ = std::min(local_steps, kMaxRequestedLocalSteps);
  if (is_auto() && inherited_ > 0) choose(inherited_);
}

void Strategy::regroup(CodeGroup group) {
  group_ = std::move(group);
  policy_ = code()->make_policy();
}

void Strategy::choose(std::uint64_t local_steps) {
  local_steps_ = local_steps;
  is_chosen_ = true;
  policy_ = make_policy();
}

std::uint64_t Strategy::superstep_size(const Roster& roster) const {
  if (code()) return code()->partitions() * options_.batch_size;
  if (options_.split_batches) return options_.batch_size;
  if (options_.batch_sizes.empty()) return roster.ready_count() * options_.batch_size;
  std::uint64_t size = 0;
  for (std::uint32_t w = 0; w < roster.slots(); ++w) {
    if (roster.is_ready({w})) size += options_.batch_size_of({w});
  }
  return size;
}

Optimizers Strategy::optimizers() const {
  if (has_local_steps())
    return {.servers = options_.outer.optimizer, .workers = options_.optimizer};
  return {.servers = options_.optimizer};
}

}  // namespace paceline::core::ps
