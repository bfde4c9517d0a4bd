#include "paceline/cluster/checkpoint_copier.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::cluster {

std::optional<HostId> copy_holder(const ClusterMap& map) {
  const Host* const leader = map.find(map.leader);
  const auto rank = [&](const Host& host) {
    const bool is_other_machine = leader == nullptr || host.offer.name != leader->offer.name;
    return std::tuple(!host.is_disk_full, is_other_machine, !host.offer.address.empty());
  };
  const Host* best = nullptr;
  for (const Host& host : map.hosts) {
    if (host.id == map.leader || host.presence != Presence::Active) continue;
    if (!host.is_trusted || host.offer.is_secondary) continue;
    if (best == nullptr || rank(host) > rank(*best)) best = &host;
  }
  return best != nullptr ? std::optional(best->id) : std::nullopt;
}

void CheckpointCopier::match(const ClusterMap& map) {
  if (fetch_ && fetch_->from != map.leader) {
    fetch_.reset();
    tried_ = {};
  }
  const Host* const leader = map.find(map.leader);
  if (fetch_ || map.stopping || leader == nullptr) return;
  const core::SavedProgress offered = offered_checkpoint(*leader);
  const std::optional<core::ModelPart> part = next_part(offered);
  if (!part || copy_holder(map) != parts_.self || !parts_.turn.has_come(retry_at_)) return;
  if (part == core::ModelPart::BestModel) {
    tried_.best_loss = offered.best_loss;
  } else {
    tried_.optimizer = offered.optimizer;
  }
  last_part_ = *part;
  fetch_ = {.from = map.leader, .part = *part, .asked = parts_.turn.now};
  parts_.turn.emit(*fetch_);
}

// The parts take turns, because on a slow link both may always be out of date.
std::optional<core::ModelPart> CheckpointCopier::next_part(
    const core::SavedProgress& offered) const {
  const bool wants_checkpoint =
      offered.optimizer > saved_.optimizer && offered.optimizer != tried_.optimizer;
  const bool wants_best = offered.has_better_model(saved_) && offered.best_loss != tried_.best_loss;
  if (wants_best && (!wants_checkpoint || last_part_ != core::ModelPart::BestModel))
    return core::ModelPart::BestModel;
  return wants_checkpoint ? std::optional(core::ModelPart::Optimizer) : std::nullopt;
}

void CheckpointCopier::take(const CheckpointFetched& fetched) {
  if (fetch_ != fetched.fetch) return;
  fetch_.reset();
  const core::ModelPart part = fetched.fetch.part;
  if (fetched.progress) {
    problems_.erase(part);
    return note(*fetched.progress);
  }
  const Error& error = fetched.progress.error();
  if (error.code == Code::Unavailable) {
    tried_ = {};
    retry_at_ = parts_.turn.now + parts_.options.lost_after;
  } else if (std::exchange(problems_[part], error.code) != error.code) {
    const char* const what =
        part == core::ModelPart::BestModel ? "best model" : "newest checkpoint";
    parts_.turn.notify(
        cat("warning: this machine has no copy of the run's ", what, ": ", to_string(error)));
  }
}

void CheckpointCopier::add_to(HostReport& report) const {
  report.checkpoint = saved_;
  report.is_disk_full =
      std::ranges::any_of(problems_, [](const auto& each) { return each.second == Code::Refused; });
}

}  // namespace paceline::cluster
