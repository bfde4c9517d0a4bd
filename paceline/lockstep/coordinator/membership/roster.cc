#include "paceline/lockstep/coordinator/membership/roster.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/lockstep/planner/choice.h"

namespace paceline::lockstep {

// A script that passes an epoch without training it has no replica of the run.
bool Member::has_replica() const {
  if (health == Health::Diverged || !is_idle() || report->position.epoch != report->epoch)
    return false;
  return !has_left_loop() || told->run_epoch <= told->epoch || told->run_epoch == kAfterTraining;
}

bool Member::has_weights(const protocol::Position& position) const {
  return has_healthy_replica() && report->position.weights == position.weights &&
         report->position.step == position.step && report->position.trained == position.trained;
}

bool Member::has_state(const protocol::Position& position) const {
  return has_weights(position) && report->position.optimizer == position.optimizer;
}

// A peer can cause any event at any time, so the table has no gaps.
void Roster::apply(WorkerId member, MemberEvent event) {
  using enum MemberState;
  // clang-format off
  constexpr MemberState kNext[][8] = {
      //               MarkLate Recall    Idle       Recover    FailToRecover Rejoin  Join   Arrive
      /* Current   */ {Late,    Current,  Current,   Replays,   Current,     Current, Joins, Current},
      /* Late      */ {Late,    Recalled, Back,      Replays,   Late,        Current, Joins, Late},
      /* Recalled  */ {Late,    Recalled, Back,      Replays,   Recalled,    Current, Joins, Recalled},
      /* Back      */ {Late,    Recalled, Back,      Replays,   Back,        Current, Joins, Back},
      /* Replays   */ {Late,    Recalled, Replays,   Replays,   NeedsCopy,   Current, Joins, Replays},
      /* NeedsCopy */ {Late,    Recalled, NeedsCopy, NeedsCopy, NeedsCopy,   Current, Joins, NeedsCopy},
      /* Joins     */ {Late,    Recalled, Joins,     Replays,   Joins,       Current, Joins, Back},
  };
  // clang-format on
  MemberState& state = edit(member).state;
  state = kNext[static_cast<int>(state)][static_cast<int>(event)];
}

const Member* Roster::find(WorkerId worker) const {
  const auto found = members_.find(worker);
  return found == members_.end() ? nullptr : &found->second;
}

const Member& Roster::at(WorkerId id) const {
  const Member* const member = find(id);
  PACELINE_CHECK(member != nullptr, "the worker is a member");
  return *member;
}

std::vector<WorkerId> Roster::present() const {
  std::vector<WorkerId> found;
  for (const auto& [worker, member] : members_) found.push_back(worker);
  return found;
}

std::vector<WorkerId> Roster::behind() const {
  std::vector<WorkerId> found;
  for (const auto& [worker, member] : members_) {
    if (member.state != MemberState::Current && member.state != MemberState::Joins)
      found.push_back(worker);
  }
  return found;
}

// A script with an invalid replica may have ended for good, for example after it has loaded its
// best weights. If it is also leaving, it may start again, so it does not count as ended.
bool Roster::has_main_ended() const {
  const Member* const own = find(main());
  return own != nullptr && own->has_ended() && (own->report->is_valid || !own->is_leaving);
}

bool Roster::covers_a_batch(const protocol::PartRule& rule) const {
  sync::Batching batch;
  std::vector<sync::Capability> workers;
  for (const auto& [worker, member] : members_) {
    if (member.is_quarantined || member.is_leaving || member.has_ended()) continue;
    const protocol::Enroll& script = member.script;
    batch = batching_of(script, rule);
    if (script.capacity >= script.global_batch) return true;
    workers.push_back({{0, 1}, script.capacity});
  }
  return sync::divide(batch, workers).has_value();
}

bool Roster::can_train(const protocol::PartRule& rule) const {
  const auto is_able = [&](WorkerId id) { return !at(id).is_quarantined && !at(id).has_ended(); };
  const auto can_accumulate = [&](WorkerId id) {
    return is_able(id) && at(id).script.can_accumulate;
  };
  return covers_a_batch(rule) || std::ranges::any_of(present(), can_accumulate);
}

std::uint64_t Roster::assign(WorkerId member, std::uint64_t round) {
  PACELINE_CHECK(round > at(member).assigned, "a worker's rounds are numbered upwards");
  return edit(member).assigned = round;
}

}  // namespace paceline::lockstep
