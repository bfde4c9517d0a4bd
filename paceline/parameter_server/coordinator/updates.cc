#include "paceline/parameter_server/coordinator/updates.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "paceline/base/check.h"

namespace paceline::parameter_server {

Updates::Updates(SharedParts& run, Parts parts, const RunState& state)
    : run_(run),
      parts_(std::move(parts)),
      version_(state.version),
      guard_(run, parts_.ledger, rule_, state.policy.value_or(protocol::PolicyState{}).guard) {
  if (state.policy) rule_.resume(state.policy->behind, version_);
}

void Updates::apply(std::span<const sync::Apply> updates, protocol::Decide& decide) {
  std::vector<PendingPush> to_merge;
  for (const sync::Apply& update : updates) {
    std::vector<PendingPush> pushes = take_pushes(update, decide);
    const bool merges = parts_.queue.merges();
    if (!merges)  // The updates follow the order of the batches.
      std::ranges::sort(pushes, {}, [](const PendingPush& push) { return push.first.begin; });
    if (!guard_.is_synchronous()) parts_.assignment.hold_back(pushes);
    do {
      if (merges) {
        std::ranges::move(pushes, std::back_inserter(to_merge));
      } else {
        apply(std::move(pushes), decide);
      }
      pushes = parts_.assignment.take_complete();
    } while (!pushes.empty());
  }
  while (!to_merge.empty()) apply(parts_.queue.take_one_step(to_merge), decide, /*is_merged=*/true);
}

std::vector<PendingPush> Updates::take_pushes(const sync::Apply& update, protocol::Decide& decide) {
  std::vector<PendingPush> pushes;
  pushes.reserve(update.pushes.size());
  for (const PushId& id : update.pushes) {
    std::optional<PendingPush> push = parts_.pushes.remove(id);
    PACELINE_CHECK(push && push->is_complete(), "a policy applies a push that is complete, once");
    pushes.push_back(std::move(*push));
  }
  if (run_.strategy.code()) return pushes;
  for (const PendingPush& outlier : parts_.quarantine.check(pushes)) {
    give_back(outlier, decide);
    reject(outlier.id, decide);
  }
  return pushes;
}

void Updates::apply(std::vector<PendingPush> pushes, protocol::Decide& decide, bool is_merged) {
  if (pushes.empty()) return;
  // The servers sum in the order of the batches, so the result does not depend on who computed
  // which.
  std::ranges::sort(pushes, {},
                    [](const PendingPush& push) { return std::pair(push.first.begin, push.id); });
  Weights weights = guard_.weigh(parts_.assignment, pushes);
  weights.is_merged = is_merged;
  decide.updates.push_back(rule_.make(pushes, weights, guard_.norms().limit()));
  if (auto stop = guard_.watch(decide.updates.back(), version_ + 1, pushes))
    parts_.on_divergence(std::move(*stop));
  compare_with_one_machine(decide.updates.back());
  run_.metrics.applied(pushes, parts_.assignment.settle(pushes), version_);
  run_.metrics.set_progress(++version_, parts_.ledger);
  parts_.quarantine.settled(pushes);
}

void Updates::give_back(const PendingPush& push, protocol::Decide& decide) {
  parts_.assignment.give_back(push.trained);
  parts_.assignment.give_back(push.failed);
  decide.drop.push_back(push.id);
}

void Updates::drop(const PushId& id, protocol::Decide& decide) {
  if (const std::optional<PendingPush> push = parts_.pushes.remove(id)) give_back(*push, decide);
}

void Updates::reject(const PushId& id, protocol::Decide& decide) {
  drop(id, decide);
  ++run_.stats.pushes.dropped;
  run_.out.send(worker_node(id.worker), protocol::Dropped{id});
}

// Pushes that still wait come from the unstable weights, so they must be undone too.
void Updates::return_to_calm_weights(protocol::Decide& decide) {
  for (PendingPush& push : parts_.assignment.take_early()) apply({std::move(push)}, decide);
  decide.updates.push_back(guard_.restore());
  run_.metrics.set_progress(++version_, parts_.ledger);
}

void Updates::make_synchronous() {
  run_.strategy.replace_policy(guard_.make_policy(run_.strategy.policy()));
  rule_.resume(0, version_);
}

protocol::RunProgress Updates::progress() const {
  return parts_.ledger.progress(
      {run_.strategy.policy().superstep(), rule_.mean_staleness(), guard_.state()});
}

void Updates::compare_with_one_machine(const protocol::Update& update) {
  if (update.weight == 0 || run_.strategy.splits_data())
    return;  // One machine makes the same steps.
  const bool has_whole_batches =
      !run_.roster.split().is_split() && (update.share < 1 || update.largest < update.weight);
  if (has_whole_batches && run_.strategy.policy().is_asynchronous()) {
    core::add_reason(
        run_.stats.pushes.differences,
        {"policy",
         "the workers have computed whole batches at the same time, on older weights, so "
         "the model may have learned less than on one machine: compare the final losses"});
  } else if (has_whole_batches) {
    run_.metrics.differs({"whole_batches",
                          "each worker trains whole batches, so the run makes fewer steps than one "
                          "machine. Under --sync elastic_bsp, each batch is a step"});
  } else if ((update.share < 1 || parts_.queue.merges()) &&
             !run_.strategy.policy().applies_whole_supersteps()) {
    core::add_reason(
        run_.stats.pushes.differences,
        {"policy",
         "the policy has applied the gradients one by one, computed on older weights, so "
         "the model may have learned less than on one machine: compare the final losses. "
         "--sync bsp makes the steps of one machine"});
  }
}

}  // namespace paceline::parameter_server
