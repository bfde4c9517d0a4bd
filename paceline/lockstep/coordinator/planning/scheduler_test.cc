#include "paceline/lockstep/coordinator/planning/scheduler.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::scheduler_test {

using namespace core::testing;

class SchedulerTest : public PartsTest {
 protected:
  Replication replication{run, job, {run, job.script, std::nullopt}};
  Membership members{run, replication};
  Rounds rounds{run, job, replication, members};
  Stragglers stragglers{run, job, replication};
  Scheduler scheduler{run, job, replication, members, rounds, stragglers};
};

TEST_F(SchedulerTest, ANewRuleForPartsEndsTheRoundsAndShapesTheNextPlan) {
  for (const WorkerId worker : run.roster.present()) measure(worker);
  job.plan.mode = protocol::Mode::Local;
  scheduler.begin_rounds(best, 10);
  ASSERT_TRUE(rounds.has_room());
  scheduler.take(kSecond, {.effect = protocol::Finding::Effect::Multiple, .number = 6});
  EXPECT_FALSE(rounds.has_room());
  rounds.cancel();
  for (const WorkerId worker : run.roster.present()) set_report(worker, at_step(5, 1));
  const Plan plan = scheduler.propose({best, kMain}).value().plan.value();
  for (const auto& [worker, share] : plan.shares) EXPECT_EQ(share, 6U);
}

TEST_F(SchedulerTest, HintsAtAPolicyOnlyIfTheBatchCannotBeDividedAndTheServersTakeTheScript) {
  using enum protocol::Finding::Effect;
  for (const WorkerId worker : run.roster.present()) {
    measure(worker);
    set_report(worker, at_step(5, 1));
  }
  const auto has_hint = [&] {
    Scheduler fresh{run, job, replication, members, rounds, stragglers};
    std::vector<Candidate> all;
    for (const WorkerId worker : run.roster.present())
      all.push_back(run.candidate(worker, job.planner_input.batch).value());
    fresh.adopt(Activity::Train, {.shares = {{kMain, 12}}}, all);
    return run.stats.lockstep->reason.find("--sync elastic_bsp") != std::string::npos;
  };
  EXPECT_FALSE(has_hint());
  scheduler.take(kMain, {.effect = Multiple, .number = 12});
  EXPECT_TRUE(has_hint());
  run.progress.set_rule({12, protocol::AuditResult::Varies});
  EXPECT_FALSE(has_hint());
  run.progress.set_rule({12});
  scheduler.take(kMain, {.effect = NoServers});
  EXPECT_FALSE(has_hint());
  EXPECT_NE(run.stats.lockstep->reason.find(kWholeBatchHint), std::string::npos);
  scheduler.take(kMain, {.effect = NoServers, .kind = kStopped});
  EXPECT_FALSE(has_hint());
  EXPECT_EQ(run.stats.lockstep->reason.find(kWholeBatchHint), std::string::npos);
}

TEST_F(SchedulerTest, AWholeBatchStaysOnTheMainWorkerUnlessThatCannotTrain) {
  measure(kMain);
  measure(kThird);
  for (int i = 0; i < 5; ++i)
    run.step_times.observe(kSecond, {.positions = 4, .step_nanoseconds = 10'000'000}, 3,
                           Traffic::Gradients);
  for (const WorkerId worker : run.roster.present()) set_report(worker, at_step(5, 1));
  scheduler.take(kMain, {.effect = protocol::Finding::Effect::Multiple, .number = 12});
  const auto shares = [&] { return scheduler.propose({best, kMain}).value().plan.value().shares; };
  EXPECT_EQ(shares(), (decltype(Plan::shares){{kMain, 12}}));
  members.quarantine(kMain);
  EXPECT_EQ(shares(), (decltype(Plan::shares){{kMain, 0}, {kSecond, 12}}));
}

TEST_F(SchedulerTest, OpenRoundsTakeNewSharesButNoOtherModeAndNoFurtherWorker) {
  using enum protocol::Mode;
  const Plan first{.mode = Local, .shares = {{kMain, 6}, {kSecond, 6}}};
  const Plan new_shares{.mode = Local, .shares = {{kMain, 8}, {kSecond, 4}}};
  const Plan more{.mode = Local, .shares = job.plan.shares};
  for (const Plan& next : {new_shares, more, Plan{.mode = Synchronous, .shares = first.shares}}) {
    job.plan = first;
    run.options.choose = [&](auto&&...) { return next; };
    scheduler.begin_rounds(best, 10);
    wait(seconds(3));
    scheduler.continue_rounds(10);
    const bool continues = next.shares == new_shares.shares;
    EXPECT_EQ(job.plan.mode, Local);
    EXPECT_EQ(job.plan.shares, continues ? next.shares : first.shares);
    EXPECT_EQ(rounds.next_step(), continues ? 7U : 6U);
    rounds.cancel();
  }
}

TEST_F(SchedulerTest, ABackgroundAuditMayUseTheWorkersOfTheLastPlan) {
  protocol::Enroll script = job.script;
  script.auditing.is_possible = true;
  run.options.merges = true;
  run.options.merge_steps = 4;
  Job merging(script, run);
  merging.plan = job.plan;
  Scheduler own(run, merging, replication, members, rounds, stragglers);
  for (const WorkerId worker : run.roster.present()) {
    measure(worker);
    set_report(worker, at_step(5, 1));
  }
  EXPECT_EQ(own.propose({best, kMain}).value().plan.value().workers(), std::vector{kMain});
  EXPECT_TRUE(own.audits().is_background());
  EXPECT_EQ(run.stats.lockstep->audits.warning, "");
}

}  // namespace paceline::lockstep::scheduler_test
