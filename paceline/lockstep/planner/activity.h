#pragma once

#include <cstdint>
#include <span>

#include "paceline/lockstep/planner/plan.h"

// A plan says who computes what. An activity says what the plan's rounds are for. The run has one
// activity at a time, and next_activity() chooses the next one.
namespace paceline::lockstep {

struct Candidate;

// In the order of their priority.
enum class Activity : std::uint8_t {
  Audit,            // Some workers make audit passes, and the others take over their parts.
  BackgroundAudit,  // One worker trains, while the others make audit passes in dry runs.
  Broadcast,        // One worker merges without a step, which brings its weights to joiners.
  FeedJournal,      // One worker trains, and sends its gradients for a straggler to replay.
  Trial,            // Real steps measure new workers, which get cautious shares.
  Train,            // The best plan trains.
};

struct ActivityRules {
  // The rounds show how the run will go on. Only then do their speeds and shares last, and the user
  // hears about the plan. Otherwise the scheduler plans again before each round.
  bool is_typical;
  // The activity outlasts a short load peak, during which another plan seems better.
  bool is_sticky;
};

constexpr ActivityRules rules_of(Activity activity) {
  switch (activity) {
    case Activity::Audit:
    case Activity::Broadcast:
    case Activity::Trial:
      return {.is_typical = false, .is_sticky = false};
    case Activity::FeedJournal:
      return {.is_typical = true, .is_sticky = false};
    case Activity::BackgroundAudit:
    case Activity::Train:
      break;
  }
  return {.is_typical = true, .is_sticky = true};
}

// What the audits and the workers that are behind need from the next rounds.
struct Needs {
  enum class Audit : std::uint8_t { None, InSteps, InBackground };
  enum class CatchUp : std::uint8_t { None, Gradients, Merge };

  Audit audit = Audit::None;
  CatchUp catch_up = CatchUp::None;
};

Activity next_activity(const Plan& plan, std::span<const Candidate> candidates, Needs needs);

// Says whether the plan's shares are a guess, because one of its workers is not measured yet.
bool needs_trial(const Plan& plan, std::span<const Candidate> candidates);

}  // namespace paceline::lockstep
