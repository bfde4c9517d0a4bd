#include "paceline/lockstep/coordinator/shutdown.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::shutdown_test {

using namespace core::testing;

using ShutdownTest = PartsTest;

TEST_F(ShutdownTest, ARunThatSavesAnOldReplicaHasFailed) {
  Training training(run, job.script,
                    Replica{at_step(3).position, payload_of(std::vector<float>(10))});
  Shutdown shutdown(run, {ExitCode::Ok, "the script has ended"});
  EXPECT_FALSE(shutdown.advance(training));
  wait(2 * run.options.timeouts.save);  // Nobody answers the fetch.
  shutdown.advance(training);
  EXPECT_EQ(all_of<core::Save>(outputs).at(0).when, core::Save::When::Stopped);
  EXPECT_EQ(shutdown.reason().exit_code, ExitCode::Failed);
}

TEST_F(ShutdownTest, OnlyACompletedScriptGivesNoOptimizer) {
  using Kind = Snapshots::Kind;
  const auto fetched = [&](ExitCode exit_code, std::uint64_t step) {
    protocol::Report report = at_step(step);
    report.has_ended = true;
    set_report(kMain, report);
    Training training(run, job.script, std::nullopt);
    outputs.clear();
    Shutdown(run, {exit_code, ""}).advance(training);
    return sent_to<protocol::FetchReplica>(kMain).at(0).kind;
  };
  EXPECT_EQ(fetched(ExitCode::Ok, 10), Kind::Whole) << "more epochs may be left";
  protocol::Enroll script = job.script;
  script.last_step = 10;
  roster.remove(kMain);
  enroll(kMain, script);
  EXPECT_EQ(fetched(ExitCode::Ok, 9), Kind::Whole);
  EXPECT_EQ(fetched(ExitCode::Interrupted, 10), Kind::Whole);
  EXPECT_EQ(fetched(ExitCode::Ok, 10), Kind::Result);
}

}  // namespace paceline::lockstep::shutdown_test
