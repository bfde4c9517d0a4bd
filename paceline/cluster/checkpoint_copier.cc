#include "paceline/cluster/checkpoint_copier.h"

#include <tuple>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::core::agent {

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
    tried_ = 0;
  }
  const Host* const leader = map.find(map.leader);
  if (fetch_ || map.stopping || leader == nullptr) return;
  const std::uint64_t newest = offered_checkpoint(*leader).optimizer;
  if (newest <= saved_.optimizer || newest == tried_) return;
  if (copy_holder(map) != parts_.self || !parts_.turn.has_come(retry_at_)) return;
  tried_ = newest;
  fetch_ = {.from = map.leader, .asked = parts_.turn.now};
  parts_.turn.emit(*fetch_);
}

void CheckpointCopier::take(const CheckpointFetched& fetched) {
  if (fetch_ != fetched.fetch) return;
  fetch_.reset();
  if (fetched.progress) {
    problem_.reset();
    return note(*fetched.progress);
  }
  const Error& error = fetched.progress.error();
  if (error.code == Code::Unavailable) {
    tried_ = 0;
    retry_at_ = parts_.turn.now + parts_.options.lost_after;
  } else if (std::exchange(problem_, error.code) != error.code) {
    parts_.turn.notify(
        cat("this machine has no copy of the run's newest checkpoint: ", to_string(error)));
  }
}

void CheckpointCopier::add_to(HostReport& report) const {
  report.checkpoint = saved_;
  report.is_disk_full = problem_ == Code::Refused;
}

}  // namespace paceline::core::agent
