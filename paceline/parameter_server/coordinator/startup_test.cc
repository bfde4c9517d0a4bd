#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using StartupTest = CoordinatorTest;

TEST_F(StartupTest, StartsNothingBeforeEveryServerHasItsFirstParameters) {
  make("bsp");
  servers_in();
  join(0);
  join(1, 2);
  say(worker_node({0}), protocol::Ready{1});
  say(server_node(0), protocol::Initialised{});
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({1}), protocol::Ready{2})), IsEmpty());
  EXPECT_THAT(sent<protocol::Lease>(say(server_node(1), protocol::Initialised{})), SizeIs(2));
}

TEST_F(StartupTest, AnUntrustedWorkerNeverGivesTheFirstParameters) {
  options_.machines = {{.workers = 1, .is_local = true},
                       {.first_worker = 1, .workers = 1, .id = 1, .is_trusted = false}};
  make("bsp");
  servers_in();
  EXPECT_EQ(sent<protocol::Configure>(join(0)).at(0).initialiser, WorkerId{0});
  join(1, 2);
  const core::Outputs alone = step(core::PeerDown{worker_node({0})});
  EXPECT_EQ(sent<protocol::Configure>(alone).at(0).initialiser, std::nullopt);
  EXPECT_THAT(sent<protocol::Welcome>(alone), IsEmpty());
  EXPECT_EQ(sent<protocol::Configure>(join(0, 3)).at(0).initialiser, WorkerId{0});
}

TEST_F(StartupTest, AnUntrustedWorkerDoesNotDefineTheModelAfterATakeover) {
  options_.machines = {{.workers = 1, .is_local = true},
                       {.first_worker = 1, .workers = 1, .id = 1, .is_trusted = false}};
  options_.history.term = 1;
  make("bsp");
  for (std::uint32_t s = 0; s < 2; ++s)
    step_in(server_node(s), protocol::Register{.process_id = 10 + s, .address = "s", .term = 1});
  now_ = seconds(2);
  EXPECT_THAT(sent<protocol::Configure>(join(1, 2)), IsEmpty());
  EXPECT_THAT(sent<protocol::Configure>(join(0)), Not(IsEmpty()));
}

TEST_F(StartupTest, StartsWithAsManyWorkersAsItIsToldAndTheOthersJoin) {
  options_.start_workers = 2;
  make("asp", 4);
  servers_in();
  for (std::uint32_t w = 0; w < 3; ++w) join(w, 100 + w);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({2}), protocol::Ready{3})), IsEmpty());
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})), SizeIs(2));
  EXPECT_EQ(stats().phase, core::Phase::Training);
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({1}), protocol::Ready{2})), SizeIs(1));
}

// Workers that were never awaited are not late; without the option they are.
TEST_F(StartupTest, WhoeverIsNotAwaitedIsNotLate) {
  for (const std::uint32_t start_workers : {0U, 2U}) {
    now_ = Time{};
    options_.start_workers = start_workers;
    make("asp", 3);
    servers_in();
    join(0);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    say(worker_node({0}), protocol::Ready{1});
    now_ = seconds(61);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Pong{});
    say(worker_node({0}), protocol::Pong{});
    step(core::TimerFired{core::TimerId::Tick});
    EXPECT_EQ(stats().phase, core::Phase::Training);
    EXPECT_THAT(stats().failures, SizeIs(start_workers == 0 ? 2 : 0));
  }
}

TEST_F(StartupTest, WorkersThatEndInOrderBeforeTheyJoinAreNotWaitedFor) {
  make("bsp");
  for (const std::uint32_t w : {0U, 1U}) {
    step(core::ProcessDied{.node = kEvaluator, .cause = "exit code 0"});
    const core::Outputs out =
        step(core::ProcessDied{.node = worker_node({w}), .cause = "exit code 0"});
    ASSERT_EQ(stop_of(out).has_value(), w == 1);
    if (w == 0) continue;
    EXPECT_EQ(stop_of(out)->exit_code, ExitCode::Failed);
    EXPECT_THAT(stop_of(out)->why, HasSubstr("worker 1: exit code 0"));
  }
}

}  // namespace paceline::parameter_server::coordinator_test
