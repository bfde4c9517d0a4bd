#include "paceline/lockstep/planner/activity.h"

#include <gtest/gtest.h>

#include "paceline/lockstep/planner/planner_input.h"

namespace paceline::lockstep::activity_test {

// Each step adds a reason that overrules all earlier ones.
TEST(Activities, TheMostUrgentOneComesNext) {
  std::vector<Candidate> workers{{.id = {0}, .is_on_trial = false}, {.id = {1}}};
  Plan plan{.mode = protocol::Mode::Synchronous, .shares = {{workers[0].id, 4}}};
  Needs needs{.catch_up = Needs::CatchUp::Gradients};
  const auto next = [&] { return next_activity(plan, workers, needs); };
  EXPECT_EQ(next(), Activity::Train);
  plan.shares[workers[1].id] = 4;
  EXPECT_EQ(next(), Activity::Trial);
  plan.mode = protocol::Mode::Alone;
  EXPECT_EQ(next(), Activity::FeedJournal);
  needs.catch_up = Needs::CatchUp::Merge;
  EXPECT_EQ(next(), Activity::Broadcast);
  needs.audit = Needs::Audit::InBackground;
  EXPECT_EQ(next(), Activity::BackgroundAudit);
  needs.audit = Needs::Audit::InSteps;
  EXPECT_EQ(next(), Activity::Audit);
}

}  // namespace paceline::lockstep::activity_test
