#include "paceline/core/lockstep/coordinator/roster.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/core/lockstep/planner/choice.h"

namespace paceline::core::lockstep {

// A script that passes an epoch without training it has no replica of the run.
bool Presence::has_replica() const {
  if (health == Health::Diverged || !is_idle() || report->position.epoch != report->epoch)
    return false;
  return !has_left_loop() || told->run_epoch <= told->epoch || told->run_epoch == kAfterTraining;
}

bool Presence::has_weights(const protocol::Position& position) const {
  return has_sound_replica() && report->position.weights == position.weights &&
         report->position.step == position.step && report->position.trained == position.trained;
}

bool Presence::has_state(const protocol::Position& position) const {
  return has_weights(position) && report->position.optimizer == position.optimizer;
}

// A peer can cause any event at any time, so the table has no gaps.
void Roster::apply(WorkerId member, StandingEvent event) {
  using enum Standing;
  // clang-format off
  constexpr Standing kNext[][8] = {
      //               Excuse Recall    Idle       Follow     FailToFollow Rejoin   Join   Arrive
      /* Current   */ {Late,  Current,  Current,   Follows,   Current,     Current, Joins, Current},
      /* Late      */ {Late,  Recalled, Back,      Follows,   Late,        Current, Joins, Late},
      /* Recalled  */ {Late,  Recalled, Back,      Follows,   Recalled,    Current, Joins, Recalled},
      /* Back      */ {Late,  Recalled, Back,      Follows,   Back,        Current, Joins, Back},
      /* Follows   */ {Late,  Recalled, Follows,   Follows,   NeedsCopy,   Current, Joins, Follows},
      /* NeedsCopy */ {Late,  Recalled, NeedsCopy, NeedsCopy, NeedsCopy,   Current, Joins, NeedsCopy},
      /* Joins     */ {Late,  Recalled, Joins,     Follows,   Joins,       Current, Joins, Back},
  };
  // clang-format on
  Standing& standing = edit(member).standing;
  standing = kNext[static_cast<int>(standing)][static_cast<int>(event)];
}

const Presence* Roster::find(WorkerId worker) const {
  const auto found = members_.find(worker);
  return found == members_.end() ? nullptr : &found->second;
}

const Presence& Roster::at(WorkerId member) const {
  const Presence* const presence = find(member);
  PACELINE_CHECK(presence != nullptr, "the worker is a member");
  return *presence;
}

std::vector<WorkerId> Roster::present() const {
  std::vector<WorkerId> found;
  for (const auto& [worker, presence] : members_) found.push_back(worker);
  return found;
}

std::vector<WorkerId> Roster::behind() const {
  std::vector<WorkerId> found;
  for (const auto& [worker, presence] : members_) {
    if (presence.standing != Standing::Current && presence.standing != Standing::Joins)
      found.push_back(worker);
  }
  return found;
}

// A script that has loaded its best weights is not sound. One that starts again is leaving.
bool Roster::has_main_ended() const {
  const Presence* const own = find(main());
  return own != nullptr && own->has_ended() && (own->report->is_sound || !own->is_leaving);
}

bool Roster::covers_a_batch(const protocol::PartRule& rule) const {
  sync::Batching batch;
  std::vector<sync::Capability> workers;
  for (const auto& [worker, presence] : members_) {
    if (presence.is_benched || presence.is_leaving || presence.has_ended()) continue;
    const protocol::Enroll& script = presence.script;
    batch = batching_of(script, rule);
    if (script.capacity >= script.units) return true;
    workers.push_back({{0, 1}, script.capacity});
  }
  return sync::divide(batch, workers).has_value();
}

bool Roster::can_train(const protocol::PartRule& rule) const {
  const auto is_able = [&](WorkerId id) { return !at(id).is_benched && !at(id).has_ended(); };
  const auto has_passes = [&](WorkerId id) { return is_able(id) && at(id).script.has_passes; };
  return covers_a_batch(rule) || std::ranges::any_of(present(), has_passes);
}

void Roster::take(WorkerId member, const protocol::Report& report) {
  edit(member).report = report;
  if (at(member).is_idle()) apply(member, StandingEvent::Idle);
}

void Roster::worsen(WorkerId worker, Health found) {
  if (find(worker) != nullptr) edit(worker).health = std::max(at(worker).health, found);
}

void Roster::restore(WorkerId member) {
  heal(member);
  edit(member).told.reset();
}

std::uint64_t Roster::assign(WorkerId member, std::uint64_t round) {
  PACELINE_CHECK(round > at(member).assigned, "a worker's rounds are numbered upwards");
  return edit(member).assigned = round;
}

void Roster::tell(const EpochEnds& ends) {
  for (const auto& [worker, run_epoch] : ends) {
    Presence& presence = edit(worker);
    if (presence.has_left_loop()) continue;
    presence.told = {presence.report->epoch, presence.report->until, run_epoch};
    out_.send(worker_node(worker), *presence.told);
  }
}

}  // namespace paceline::core::lockstep
