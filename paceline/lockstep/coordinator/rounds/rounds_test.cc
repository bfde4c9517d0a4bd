#include "paceline/lockstep/coordinator/rounds/rounds.h"

#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::rounds_test {

using namespace core::testing;

class RoundsTest : public PartsTest {
 protected:
  void assign(protocol::Mode mode) {
    job.plan.mode = mode;
    rounds.begin_at(best);
    rounds.assign(10, {});
  }
  void send_vector(WorkerId worker, bool forbids_abort = false) {
    const auto reroutes = sent_to<protocol::Reroute>(worker);
    const protocol::Route route = reroutes.empty() ? protocol::Route{0, 3} : reroutes.back().route;
    const BucketFormat format = Layout(job.script.tensors).format(0, Compression::Float32);
    const protocol::Bucket bucket{.exchange = {run.progress.last_round()},
                                  .weight = 4,
                                  .steps = 1,
                                  .attempt = route.attempt,
                                  .workers = route.workers,
                                  .format = format,
                                  .forbids_abort = forbids_abort};
    ASSERT_TRUE(rounds.all_reduce().take(worker, bucket,
                                         pack(format, std::vector<float>(format.floats), pool)));
    rounds.advance();
  }
  // Returns the commits, after the others have answered a new route.
  std::vector<protocol::Commit> lose_third(protocol::Mode mode, bool forbids_abort) {
    assign(mode);
    for (const WorkerId worker : {kMain, kSecond}) send_vector(worker, forbids_abort);
    rounds.drop(kThird);
    rounds.advance();
    for (const WorkerId worker : {kMain, kSecond}) send_vector(worker, forbids_abort);
    return sent_to<protocol::Commit>(kMain);
  }

  Replication replication{run, job, {run, job.script, std::nullopt}};
  Membership members{run, replication};
  Rounds rounds{run, job, replication, members};
};

TEST_F(RoundsTest, TheNextExactStepFollowsTheCommit) {
  assign(protocol::Mode::Synchronous);
  for (const WorkerId worker : {kMain, kSecond}) send_vector(worker);
  EXPECT_FALSE(rounds.has_room());
  EXPECT_EQ(rounds.wait().value().awaited, std::set{kThird});
  send_vector(kThird);
  EXPECT_EQ(sent_to<protocol::Commit>(kMain).at(0).weight, 12);
  EXPECT_TRUE(rounds.has_room());
}

TEST_F(RoundsTest, AnExactStepThatLosesAWorkerIsAborted) {
  EXPECT_TRUE(lose_third(protocol::Mode::Synchronous, false).empty());
  EXPECT_TRUE(rounds.is_empty());
}

TEST_F(RoundsTest, AStepThatCannotAbortNamesWhatItLacks) {
  EXPECT_EQ(lose_third(protocol::Mode::Synchronous, true).at(0).missing, (Ranges{{68, 4}}));
}

TEST_F(RoundsTest, AMergeNamesWhatItLacks) {
  EXPECT_EQ(lose_third(protocol::Mode::Local, false).at(0).missing, (Ranges{{68, 4}}));
  EXPECT_NE(replication.merge_log.base_of(kMain), replication.merge_log.base_of(kThird));
}

}  // namespace paceline::lockstep::rounds_test
