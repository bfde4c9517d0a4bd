#include "paceline/parameter_server/coordinator/push_tracker.h"

#include <algorithm>
#include <iterator>

namespace paceline::parameter_server {

void PushTracker::expect(PendingPush push) {
  pending_.resize(std::max(pending_.size(), push.id.worker.value + std::size_t{1}));
  pending_[push.id.worker.value].push_back(std::move(push));
  ++size_;
}

PendingPush* PushTracker::find(const PushId& id) {
  if (id.worker.value >= pending_.size()) return nullptr;
  for (PendingPush& push : pending_[id.worker.value]) {
    if (push.id == id) return &push;
  }
  return nullptr;
}

std::optional<PendingPush> PushTracker::remove(const PushId& id) {
  PendingPush* const found = find(id);
  if (found == nullptr) return std::nullopt;
  std::optional<PendingPush> push = std::move(*found);
  std::vector<PendingPush>& all = pending_[push->id.worker.value];
  all.erase(all.begin() + (found - all.data()));
  --size_;
  return push;
}

std::vector<PushId> PushTracker::ids() const {
  std::vector<PushId> ids;
  for (const std::vector<PendingPush>& pushes : pending_) {
    for (const PendingPush& push : pushes) ids.push_back(push.id);
  }
  return ids;
}

bool Orphans::is_adopted(const PushId& push) const {
  const auto found = adopted_.find(push.worker);
  return found != adopted_.end() && push.incarnation == found->second.incarnation &&
         push.step >= found->second.step;
}

void Orphans::disown(WorkerId worker) {
  if (const auto entry = adopted_.extract(worker)) known_.insert(entry.mapped());
}

bool Orphans::note(const PushId& push) {
  const bool is_foreign = push.incarnation != 0 && push.incarnation <= last_foreign_;
  return is_foreign && !is_adopted(push) && known_.size() < kMaxReports &&
         known_.insert(push).second;
}

std::vector<PushId> Orphans::name_all(const std::set<PushId>& decided) {
  std::erase_if(known_, [&](const PushId& push) { return is_adopted(push); });
  std::vector<PushId> orphans;
  std::set_difference(known_.begin(), known_.end(), decided.begin(), decided.end(),
                      std::back_inserter(orphans));
  known_.insert(decided.begin(), decided.end());
  return orphans;
}

}  // namespace paceline::parameter_server
