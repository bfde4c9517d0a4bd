#include "paceline/lockstep/planner/activity.h"

#include <algorithm>

#include "paceline/lockstep/planner/planner_input.h"

namespace paceline::lockstep {

Activity next_activity(const Plan& plan, std::span<const Candidate> candidates, Needs needs) {
  if (needs.audit == Needs::Audit::InSteps) return Activity::Audit;
  if (needs.audit == Needs::Audit::InBackground) return Activity::BackgroundAudit;
  if (needs.catch_up == Needs::CatchUp::Merge) return Activity::Broadcast;
  // Several workers exchange their gradients in any case.
  if (needs.catch_up == Needs::CatchUp::Gradients && plan.mode == protocol::Mode::Alone)
    return Activity::FeedJournal;
  if (needs_trial(plan, candidates)) return Activity::Trial;
  return Activity::Train;
}

// The share of a lone worker does not depend on speeds.
bool needs_trial(const Plan& plan, std::span<const Candidate> candidates) {
  if (plan.mode == protocol::Mode::Alone) return false;
  return std::ranges::any_of(candidates, [&](const Candidate& worker) {
    return worker.is_on_trial && plan.trains(worker.id);
  });
}

}  // namespace paceline::lockstep
