#include "paceline/core/ps/coordinator/membership.h"

#include <algorithm>

namespace paceline::core::ps {

Membership::Admission Membership::admit(WorkerId worker, std::uint64_t process_id,
                                        std::uint64_t attempt, Time now) {
  if (worker.value >= slots_.size()) slots_.resize(worker.value + std::size_t{1});
  Slot& slot = slots_[worker.value];
  if (std::ranges::find(slot.replaced, process_id) != slot.replaced.end()) {
    return {Verdict::Replaced, 0};
  }
  if (slot.process_id == process_id) {
    if (attempt < slot.attempt) return {Verdict::Stale, 0};
    if (attempt == slot.attempt) {
      if (slot.incarnation == 0) return {Verdict::Stale, 0};
      slot.heard = now;
      return {Verdict::Repeated, slot.incarnation};
    }
  } else if (slot.process_id != 0) {
    slot.replaced.push_back(slot.process_id);
    if (slot.replaced.size() > kMaxReplaced) slot.replaced.erase(slot.replaced.begin());
  }
  if (slot.incarnation == 0) ++count_;
  slot.incarnation = ++last_incarnation_;
  slot.process_id = process_id;
  slot.attempt = attempt;
  slot.heard = now;
  return {Verdict::Admitted, slot.incarnation};
}

bool Membership::leave(WorkerId worker) {
  if (!is_in(worker)) return false;
  slots_[worker.value].incarnation = 0;
  --count_;
  return true;
}

Incarnation Membership::incarnation(WorkerId worker) const {
  const Slot* slot = find(worker);
  return slot == nullptr ? 0 : slot->incarnation;
}

std::vector<WorkerId> Membership::members() const {
  std::vector<WorkerId> members;
  for (std::uint32_t w = 0; w < slots_.size(); ++w) {
    if (slots_[w].incarnation != 0) members.push_back({w});
  }
  return members;
}

void Membership::heard(WorkerId worker, Time now) {
  if (worker.value < slots_.size()) slots_[worker.value].heard = now;
}

std::vector<WorkerId> Membership::silent(Time now, Duration limit) const {
  std::vector<WorkerId> silent;
  for (std::uint32_t w = 0; w < slots_.size(); ++w) {
    if (slots_[w].incarnation != 0 && now - slots_[w].heard > limit) silent.push_back({w});
  }
  return silent;
}

Time Membership::oldest_heard(Time now) const {
  Time oldest = now;
  for (const Slot& slot : slots_) {
    if (slot.incarnation != 0) oldest = std::min(oldest, slot.heard);
  }
  return oldest;
}

}  // namespace paceline::core::ps
