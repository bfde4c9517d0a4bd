#include "paceline/lockstep/coordinator/barrier/decide.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::decide_test {

using namespace core::testing;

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
  BarrierView view{.roster = run.roster, .progress = run.progress, .job = job, .ends = ends};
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

TEST_F(DecideTest, TheFirstCaseThatFitsSaysWhetherAWorkerMayLeave) {
  enum Fact : unsigned {
    Silent = 1,
    Leaving = 2,
    Ended = 4,
    Unsound = 8,
    Complete = 16,
    Fetched = 32,
    Lingering = 64
  };
  struct Row {
    WorkerId worker;
    std::uint64_t step;  // The others are at step 5.
    unsigned facts;
    LeaveCase expected;
  };
  const std::vector<Row> rows = {
      {kThird, 5, Silent | Leaving, LeaveCase::Unreported},
      {kThird, 5, 0, LeaveCase::Needed},
      {kMain, 5, Ended | Complete, LeaveCase::Needed},
      {kThird, 6, Leaving, LeaveCase::HasLastCopy},
      {kThird, 5, Ended | Leaving, LeaveCase::HasLastCopy},
      {kThird, 6, Ended | Lingering, LeaveCase::HasLastCopy},
      {kThird, 5, Ended | Lingering, LeaveCase::Lingers},
      {kThird, 4, Ended | Lingering, LeaveCase::Lingers},
      {kThird, 5, Ended, LeaveCase::KeepsResult},
      {kThird, 6, Ended | Fetched, LeaveCase::KeepsResult},
      {kMain, 5, Leaving, LeaveCase::Free},
      {kThird, 6, Leaving | Fetched, LeaveCase::Free},
      {kThird, 4, Ended, LeaveCase::Free},
      {kThird, 4, Complete, LeaveCase::Free},
      {kThird, 4, Ended | Lingering | Unsound, LeaveCase::Free},
      {kThird, 4, Ended | Lingering | Leaving, LeaveCase::Free},
  };
  for (const Row& row : rows) {
    const auto has = [&](Fact fact) { return (row.facts & fact) != 0; };
    Member& member = roster.edit(row.worker);
    const Member before = member;
    member.is_leaving = has(Leaving);
    member.report = at_step(row.step);
    member.report->has_ended = has(Ended);
    member.report->is_valid = !has(Unsound);
    if (has(Silent)) member.report.reset();
    ends.is_complete = has(Complete);
    protocol::Enroll script = job.script;
    script.phase.lingers = has(Lingering);
    const Job phase(script, run);
    BarrierView scene{.roster = roster, .progress = run.progress, .job = phase, .ends = ends};
    scene.best = find_best_replica(roster, job.plan, std::nullopt);
    scene.loop = find_loop(scene);
    scene.copies.has_best = has(Fetched);

    EXPECT_EQ(leave_case_of(scene, row.worker), row.expected) << "row " << &row - rows.data();
    member = before;
  }
}

TEST_F(DecideTest, TheRunRecallsALateWorkerThatHasBecomeTheMainOne) {
  mark_late(kMain);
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

}  // namespace paceline::lockstep::decide_test
