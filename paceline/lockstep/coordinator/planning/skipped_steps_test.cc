#include "paceline/lockstep/coordinator/planning/skipped_steps.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep {
namespace skipped_steps_test {

class Skipping : public PartsTest {
 protected:
  Skipping() {
    run.metrics.set_position(5, 5);
    skip(kSecond, "skipped step 1");
  }

  void skip(WorkerId worker, const char* text) {
    EXPECT_TRUE(skips.take(worker, {protocol::Finding::Effect::Unchecked, "skipped_steps", text}));
  }
  std::string_view verdict() const { return to_string(assess(run.stats).verdict.value()); }

  SkippedSteps skips{run.metrics};
};

TEST_F(Skipping, EachWorkerNeedsAnAuditAfterItsLastSkip) {
  skips.note_agreement(kThird);
  skip(kThird, "skipped step 2");
  skips.note_agreement(kSecond);
  EXPECT_EQ(verdict(), "unchecked");
  skips.note_agreement(kThird);
  skip(kThird, "skipped step 2");  // on a new link
  ASSERT_EQ(verdict(), "similar");
  EXPECT_TRUE(run.stats.lockstep->differences[0].text.starts_with(
      "worker 1 has skipped step 1; worker 2 has skipped step 2."));
  skip(kThird, "skipped steps 2, 4");
  EXPECT_EQ(verdict(), "unchecked");
}

TEST_F(Skipping, ASignOfACountOnAnyWorkerBringsTheDoubtBack) {
  skips.note_agreement(kSecond);
  EXPECT_FALSE(skips.take(kMain, {protocol::Finding::Effect::Waits, "own_count"}));
  EXPECT_EQ(verdict(), "unchecked");
}

TEST_F(Skipping, DividedIterationsRaiseADoubtOnlyWithAChangingLoss) {
  skips.note_agreement(kSecond);
  skips.take(kMain, {protocol::Finding::Effect::Difference, "loop_iterations"});
  EXPECT_EQ(verdict(), "similar");
  skips.note_changing_loss();
  EXPECT_EQ(run.stats.lockstep->unchecked.at(0).kind, "own_count");
}

TEST_F(Skipping, ALaterPhaseKeepsAnOlderDoubt) {
  SkippedSteps later{run.metrics};
  later.take(kThird, {protocol::Finding::Effect::Unchecked, "skipped_steps", "skipped step 7"});
  later.note_agreement(kThird);
  EXPECT_EQ(verdict(), "unchecked");
}

}  // namespace skipped_steps_test
}  // namespace paceline::core::lockstep
