#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

// Three workers run under ASP, and an update takes 100 ms. The first one has just begun.
class PushQueueTest : public CoordinatorTest {
 protected:
  static constexpr Duration kUpdate = std::chrono::milliseconds(100);

  void SetUp() override {
    make("asp", 3, 1000);
    start();
    ASSERT_THAT(push(0, 0), Not(IsEmpty()));
  }

  static PushId push_id(std::uint32_t worker, Step step) {
    return {{worker}, Incarnation{1} + worker, step};
  }
  std::vector<protocol::Decide> push(std::uint32_t worker, Step step,
                                     std::optional<double> weight = {}) {
    const protocol::Held report{.push = push_id(worker, step),
                                .samples = 2,
                                .reduction = {weight},
                                .update_nanoseconds = kUpdate.count()};
    say(server_node(0), report);
    return sent<protocol::Decide>(say(server_node(1), report));
  }
  void report_short_pass(std::uint32_t worker) {
    say(worker_node({worker}),
        protocol::Progress{.incarnation = Incarnation{1} + worker, .compute_nanoseconds = 1000});
  }
  std::vector<protocol::Decide> wait(Duration time) {
    now_ += time;
    return sent<protocol::Decide>(step(core::TimerFired{core::TimerId::Update}));
  }
};

TEST_F(PushQueueTest, PushesThatArriveDuringAnUpdateBecomeTheNextOne) {
  EXPECT_THAT(push(1, 0), IsEmpty());
  EXPECT_THAT(push(2, 0), IsEmpty());
  const protocol::Decide decide = wait(kUpdate).at(0);
  ASSERT_THAT(decide.updates, SizeIs(1));
  EXPECT_THAT(decide.updates[0].pushes, ElementsAre(push_id(1, 0), push_id(2, 0)));
  EXPECT_FLOAT_EQ(decide.updates[0].share, 2.0F / 3);
  EXPECT_THAT(decide.recipients, SizeIs(2));
  EXPECT_FALSE(decide.is_barrier);
}

TEST_F(PushQueueTest, ASkippedStepAddsNothingToTheRateOfAnother) {
  EXPECT_THAT(push(1, 0, 2), IsEmpty());
  EXPECT_THAT(push(2, 0, 0), IsEmpty());
  const protocol::Update update = wait(kUpdate).at(0).updates.back();
  EXPECT_THAT(update.pushes, ElementsAre(push_id(1, 0)));
  EXPECT_FLOAT_EQ(update.share, 1.0F / 3);
}

TEST_F(PushQueueTest, TheWaitingPushOfALostWorkerIsDropped) {
  push(1, 0);
  push(2, 0);
  const auto lost = sent<protocol::Decide>(step(core::PeerDown{worker_node({1}), "gone"}));
  EXPECT_THAT(lost.at(0).drop, Contains(push_id(1, 0)));
  EXPECT_THAT(wait(kUpdate).at(0).updates.at(0).pushes, ElementsAre(push_id(2, 0)));
}

TEST_F(PushQueueTest, OverloadedServersWaitOnlyOnceForAPushThatDoesNotCome) {
  report_short_pass(1);
  report_short_pass(2);
  push(1, 0);
  EXPECT_THAT(wait(kUpdate), IsEmpty()) << "worker 2 has sent its push";
  EXPECT_THAT(wait(kUpdate), Not(IsEmpty()));
  EXPECT_THAT(push(0, 1), IsEmpty());
  EXPECT_THAT(push(1, 1), IsEmpty());
  EXPECT_THAT(wait(kUpdate).at(0).updates.at(0).pushes, SizeIs(2));
}

}  // namespace paceline::parameter_server::coordinator_test
