#include "paceline/lockstep/coordinator/barrier/decide.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::core::lockstep::decide_test {

using namespace testing;

using Kind = BarrierAction::Kind;
using Stage = BarrierView::Stage;

class DecideTest : public PartsTest {
 protected:
  BarrierAction at(Stage stage) {
    view.stage = stage;
    view.best = find_best_replica(run.roster, job.plan, std::nullopt);
    view.loop = find_loop(view);
    return decide(view);
  }

  ScriptEnds ends;
  BarrierView view{
      .roster = run.roster, .progress = run.progress, .job = job, .ends = ends, .sync_step = 10};
};

TEST_F(DecideTest, AsksTheStragglersBeforeTheRunGoesBack) {
  mark_late(kThird);
  EXPECT_EQ(at(Stage::Replica).kind, Kind::Accept);
  run.move_to(at_step(6).position);
  EXPECT_EQ(at(Stage::Replica), (BarrierAction{Kind::Recall, {kThird}}));
}

TEST_F(DecideTest, AWorkerWithTheOnlyReplicaGivesItBeforeItGoes) {
  roster.edit(kThird).is_leaving = true;
  EXPECT_EQ(at(Stage::Departures), (BarrierAction{Kind::Release, {kThird}}));
  set_report(kThird, at_step(6));
  EXPECT_EQ(at(Stage::Departures), (BarrierAction{Kind::Fetch, {kThird}}));
  view.copies.is_fetching = true;
  EXPECT_EQ(at(Stage::Departures).kind, Kind::Wait);
  view.copies = {.has_best = true};
  EXPECT_EQ(at(Stage::Departures).kind, Kind::Release);
}

TEST_F(DecideTest, ALateMainWorkerHoldsUpOnlyASyncPoint) {
  mark_late(kMain);
  EXPECT_EQ(at(Stage::Main).kind, Kind::Proceed);
  view.sync_step = 5;
  EXPECT_EQ(at(Stage::Main), (BarrierAction{Kind::Recall, {kMain}}));
}

TEST_F(DecideTest, AnEpochEndsOnlyWithoutABacklog) {
  run.progress.enter({0, 5});
  EXPECT_EQ(at(Stage::Plan).kind, Kind::EndEpoch);
  run.progress.count_backlog({.step = 5, .trained = {{0, 56}}});
  EXPECT_EQ(at(Stage::Plan).kind, Kind::Propose);
}

TEST_F(DecideTest, OnlyExactStepsNeedEqualOptimizers) {
  protocol::Report report = at_step(5);
  report.position.optimizer = 99;
  set_report(kThird, report);
  view.proposal = Proposal{job.plan};
  EXPECT_EQ(at(Stage::Start), (BarrierAction{Kind::Begin, {kThird}}));
  view.proposal->plan->mode = protocol::Mode::Local;
  EXPECT_EQ(at(Stage::Start), (BarrierAction{.kind = Kind::Begin, .needs_optimizer = false}));
}

TEST_F(DecideTest, AnEndedScriptThatStaysGivesItsReplicaOnlyIfTheRunStops) {
  protocol::Report report = at_step(5);
  report.has_ended = true;
  set_report(kThird, report);
  EXPECT_EQ(at(Stage::Departures), (BarrierAction{Kind::Enter, {kThird}}));
  EXPECT_EQ(find_prompt_source(run.roster, *view.best).worker, kThird);
}

}  // namespace paceline::core::lockstep::decide_test
