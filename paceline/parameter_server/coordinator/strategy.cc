#include "paceline/parameter_server/coordinator/strategy.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/core/machines.h"

namespace paceline::core::ps {

Strategy::Strategy(const CoordinatorOptions& options, std::unique_ptr<sync::SyncPolicy> policy)
    : options_(options), policy_(std::move(policy)) {
  PACELINE_CHECK(policy_ != nullptr, "a coordinator has a policy");
  if (!options.code.empty()) {
    // The code replaces the policy with its own BSP, so any other rule would be lost.
    PACELINE_CHECK(policy_->spec() == "bsp", "a gradient code goes with bsp");
    regroup(group_of(Machines(options.machines, options.workers).present_workers()));
  }
}

std::span<const std::uint32_t> Strategy::partitions_of(WorkerId worker) const {
  if (!group_ || group_->coding().partitions.empty()) return {};
  const std::optional<std::uint32_t> slot = slot_in(group_->coding(), worker);
  if (!slot) return {};
  return group_->coding().partitions[*slot];
}

void Strategy::regroup(CodeGroup group) {
  group_ = std::move(group);
  policy_ = code()->make_policy();
}

void Strategy::adopt(const protocol::Coding& coding) {
  if (group_ && group_->adopt(options_, coding)) policy_ = code()->make_policy();
}

std::uint64_t Strategy::planned_size(std::uint64_t whole, std::uint64_t left) const {
  return policy_->applies_whole_supersteps() ? std::min(whole, left) : whole;
}

}  // namespace paceline::core::ps
