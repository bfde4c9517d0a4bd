#include "paceline/lockstep/coordinator/coordinator.h"

#include "paceline/base/random.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::lockstep::coordinator_test {

using namespace core::testing;

// The first machine is switched off, and the coordinator now runs beside worker 2.
class TakeoverTest : public ::testing::Test {
 protected:
  static std::vector<core::Machine> machines(bool is_first_present) {
    return {{.workers = 1, .is_present = is_first_present},
            {.first_worker = 1, .workers = 1, .id = 1},
            {.first_worker = 2, .workers = 1, .is_local = true, .id = 2}};
  }
  void take_over(bool is_first_present, std::shared_ptr<const core::Checkpoint> saved = nullptr) {
    Options options{.machines = machines(is_first_present),
                    .history = {.resume = std::move(saved), .term = 1}};
    coordinator_.emplace(std::move(options), pool_);
    step(core::Started{});
  }
  void step(const core::Input& input) {
    const core::Outputs outputs = coordinator_->step(now_, input);
    if (const auto stop = stop_of(outputs)) exit_code_ = stop->exit_code;
    for (const core::Send& send : all_of<core::Send>(outputs)) {
      if (std::holds_alternative<protocol::Finish>(send.message)) ++finished_;
      if (std::holds_alternative<protocol::FetchReplica>(send.message)) fetched_ = send.to;
      if (std::holds_alternative<protocol::Probe>(send.message)) step(from(send.to, send.message));
      if (std::holds_alternative<protocol::Expelled>(send.message))
        refused_.push_back(send.to.index);
    }
  }
  void enroll(std::uint32_t rank, std::uint64_t floats = 10) {
    step(
        from(worker_node({rank}),
             protocol::Enroll{
                 .process_id = 1, .tensors = {{"w", {floats}}}, .global_batch = 4, .capacity = 4}));
    step(from(worker_node({rank}),
              protocol::Report{.position = {.step = 5, .trained = {{0, 20}}}, .until = 100}));
  }
  Time first_step_or_end(Time until = seconds(60)) {
    while (!coordinator_->stats().training && !exit_code_ && now_ < until) {
      now_ += milliseconds(250);
      step(core::TimerFired{core::TimerId::Tick});
    }
    return now_;
  }

  HeapPool pool_;
  std::optional<Coordinator> coordinator_;
  Time now_{};
  std::vector<std::uint32_t> refused_;
  int finished_ = 0;
  std::optional<NodeId> fetched_;
  std::optional<ExitCode> exit_code_;
};

TEST_F(TakeoverTest, AScriptThatDiffersFromTheCheckpointDoesNotDefineTheRun) {
  const protocol::Enroll first{
      .tensors = {{"w", {10}}}, .untrained = "other weights", .global_batch = 4};
  const Replica replica{{.step = 5, .trained = {{0, 20}}}, pool_.take(10 * sizeof(float))};
  take_over(false, std::make_shared<core::Checkpoint>(to_checkpoint(replica, first, 0)));
  enroll(2);
  EXPECT_THAT(refused_, ::testing::ElementsAre(2));
}

TEST_F(TakeoverTest, WaitsForNoAbsentMachineAndLetsNoStrangerDefineTheRun) {
  take_over(false);
  enroll(1, 11);
  enroll(2);
  EXPECT_THAT(refused_, ::testing::ElementsAre(1));
  EXPECT_FALSE(coordinator_->stats().training);
  enroll(1);
  EXPECT_EQ(first_step_or_end(), Time{});
}

TEST_F(TakeoverTest, TakesOnlyTheFirstDecisionsFromAnotherWorkerThanTheMainOne) {
  take_over(false);
  enroll(2);
  enroll(1);
  const auto copies_sent = [&](std::uint32_t rank) {
    const Payload record = copy_of(std::as_bytes(std::span("record")), pool_);
    const core::Outputs outputs =
        coordinator_->step(now_, from(worker_node({rank}), protocol::Decisions{}, record));
    return std::ranges::count(all_of<core::Send>(outputs), record, &core::Send::payload);
  };
  EXPECT_EQ(copies_sent(1), 1);
  EXPECT_EQ(copies_sent(2), 0);
}

TEST_F(TakeoverTest, IgnoresAWorkerOfTheParameterServer) {
  take_over(false);
  for (const std::uint32_t rank : {1U, 2U}) {
    step(from(worker_node({rank}), protocol::Join{}));
    enroll(rank);
    step(from(worker_node({rank}), protocol::Push{}));
  }
  EXPECT_TRUE(coordinator_->stats().training);
}

TEST_F(TakeoverTest, WaitsOnlyBrieflyForAMachineThatStillCountsAsPresent) {
  take_over(true);
  enroll(0);
  enroll(2);
  EXPECT_EQ(first_step_or_end(), seconds(2));
}

TEST_F(TakeoverTest, WaitsForTheMainWorkerUntilItsMachineIsLost) {
  take_over(true);
  enroll(1);
  enroll(2);
  EXPECT_EQ(first_step_or_end(seconds(10)), seconds(10));
  step(core::MachinesChanged{machines(false)});
  EXPECT_TRUE(coordinator_->stats().training);
}

TEST_F(TakeoverTest, FailsIfTheScriptsHaveEndedAndNobodyHasTheirModel) {
  take_over(false);
  step(core::StopRequested{ExitCode::Ok, "the script has ended"});
  for (const std::uint32_t rank : {1U, 2U}) step(core::ProcessDied{.node = worker_node({rank})});
  EXPECT_EQ(exit_code_, std::nullopt) << "the first machine may still bring it";
  first_step_or_end();
  EXPECT_EQ(exit_code_, ExitCode::Failed);
}

TEST_F(TakeoverTest, FetchesTheModelOfAMachineThatIsBackLongAfterItsScriptHasEnded) {
  take_over(false);
  step(core::StopRequested{ExitCode::Ok, "the script has ended"});
  for (const std::uint32_t rank : {1U, 2U}) step(core::ProcessDied{.node = worker_node({rank})});
  first_step_or_end(seconds(10));
  step(core::MachinesChanged{machines(true)});
  enroll(0);
  first_step_or_end(seconds(16));
  EXPECT_EQ(exit_code_, std::nullopt);
  EXPECT_EQ(fetched_, worker_node({0}));
}

TEST_F(TakeoverTest, WithoutWorkersWaitsALimitedTimeForALostMachine) {
  take_over(false);
  for (const std::uint32_t rank : {1U, 2U}) step(core::ProcessDied{.node = worker_node({rank})});
  EXPECT_NEAR(to_seconds(first_step_or_end()), to_seconds(core::Timeouts{}.workers), 1);
  EXPECT_EQ(exit_code_, ExitCode::Failed);
}

TEST_F(TakeoverTest, DoesNotWaitForAWorkerToStartOnceTheRunEnds) {
  take_over(true);
  step(core::StopRequested{ExitCode::Ok, "the script has ended"});
  EXPECT_EQ(first_step_or_end(), core::Timeouts{}.silence);
  EXPECT_EQ(exit_code_, ExitCode::Failed);
}

// Its host would believe that, and exit at the next election.
TEST_F(TakeoverTest, DoesNotTellAWorkerThatLeavesThatTheRunIsOver) {
  take_over(false);
  enroll(2);
  step(from(worker_node({2}), protocol::Goodbye{}));
  enroll(1);
  first_step_or_end();
  EXPECT_EQ(coordinator_->stats().workers[2].state, core::WorkerStats::State::Out);
  EXPECT_EQ(finished_, 0);
}

// Worker 0 runs beside the coordinator, and worker 1 is the main worker. Both share the first step.
class TwoMachinesTest : public ::testing::Test {
 protected:
  void begin(bool is_trusted) {
    machines_ = {
        {.workers = 1, .is_local = true},
        {.first_worker = 1, .workers = 1, .id = 1, .main_worker = 1, .is_trusted = is_trusted}};
    coordinator_.emplace(Options{.machines = machines_,
                                 .forces_sharing = true,
                                 .must_split = true,
                                 .history = {.term = 1}},
                         pool_);
    step(core::Started{});
    enroll(worker_node({0}));
    enroll(remote_);
  }
  core::Outputs step(const core::Input& input) {
    core::Outputs outputs = coordinator_->step({}, input);
    for (const core::Send& send : all_of<core::Send>(outputs)) {
      if (std::holds_alternative<protocol::Probe>(send.message)) step(from(send.to, send.message));
      if (const auto* assign = std::get_if<protocol::Assign>(&send.message)) round_ = assign->round;
    }
    return outputs;
  }
  template <typename Message>
  bool causes(const core::Input& input) {
    return std::ranges::any_of(all_of<core::Send>(step(input)), [](const core::Send& send) {
      return std::holds_alternative<Message>(send.message);
    });
  }
  // Returns false if the run refuses the worker.
  bool enroll(NodeId node) {
    const protocol::Enroll script{
        .process_id = 1, .tensors = {{"w", {10}}}, .global_batch = 4, .capacity = 4};
    const bool is_refused = causes<protocol::Expelled>(from(node, script));
    const std::uint64_t id = common_id(1, 1);
    step(from(node, protocol::Report{.position = {5, 0, {{0, 20}}, true, id, id}, .until = 100}));
    return !is_refused;
  }

  const NodeId remote_ = worker_node({1});
  HeapPool pool_;
  std::vector<core::Machine> machines_;
  std::optional<Coordinator> coordinator_;
  std::uint64_t round_ = 0;
};

TEST_F(TwoMachinesTest, AWorkerThatBreaksTheProtocolThreeTimesStaysOut) {
  begin(true);
  ASSERT_TRUE(causes<protocol::Expelled>(from(remote_, protocol::Offer{{round_, 99}})));
  for (const bool is_unreadable : {false, false, false, true, true}) {
    ASSERT_TRUE(enroll(remote_));
    step(core::PeerDown{remote_, "the link broke", is_unreadable});
  }
  EXPECT_FALSE(enroll(remote_));
  EXPECT_EQ(coordinator_->stats().workers[1].state, core::WorkerStats::State::Out);
  machines_[1].id = 2;
  step(core::MachinesChanged{machines_});
  EXPECT_TRUE(enroll(remote_)) << "another host has got the rank";
}

TEST_F(TwoMachinesTest, OnlyATrustedMainWorkerGetsTheResultsOfAnEvaluation) {
  for (const bool is_trusted : {true, false}) {
    begin(is_trusted);
    const Payload result = copy_of(std::as_bytes(std::span("result")), pool_);
    const core::Input input = from(worker_node({0}), protocol::SharedEvaluation{}, result);
    EXPECT_EQ(causes<protocol::SharedEvaluation>(input), is_trusted);
  }
}

// Returns something that a broken worker could say after this round.
core::Input nonsense(Rng& rng, NodeId node, const protocol::Assign& round, BufferPool& pool) {
  const auto below = [&](std::uint64_t limit) { return rng.next() % limit; };
  const auto near = [&](std::uint64_t usual) { return below(12) > 0 ? usual : below(usual + 3); };
  const auto zeros = [&](std::size_t bytes) {
    return copy_of(std::vector<std::byte>(bytes), pool);
  };
  const std::uint64_t step = near(round.step + round.steps);
  const std::uint64_t id = common_id(near(round.round), 1);
  const protocol::Position position{step, near(0), {{0, 4 * step + 1}}, true, id, id};
  switch (below(24)) {
    case 0:
      return from(node, protocol::Enroll{
                            .tensors = {{"w", {10}}}, .global_batch = 4, .capacity = 1 + near(3)});
    case 1:
      return from(node, protocol::Backup{position});
    case 2:
      return from(node,
                  protocol::Finding{.effect = static_cast<protocol::Finding::Effect>(below(10)),
                                    .number = below(3)});
    case 3:
      return from(node, protocol::Offer{{round.round}, 1, near(1), below(4) > 0 ? 1 : 1e30});
    case 4:
    case 5:
    case 6:
      return from(node, protocol::ReplicaOffer{below(6), position});
    case 7:
    case 8:
    case 9:
      return from(node, protocol::Chunk{below(6)}, zeros(40));
    case 10:
    case 11:
      return core::TimerFired{core::TimerId::Tick};
    case 12:
      return below(8) > 0 ? from(node, protocol::Begun{round.round})
                          : from(node, protocol::Goodbye{});
    default:
      return from(node, protocol::Report{.finished = near(round.round),
                                         .released = round.round + below(3),
                                         .position = position,
                                         .epoch = near(0),
                                         .until = near(1000),
                                         .has_ended = below(200) == 0,
                                         .positions = 2,
                                         .step_nanoseconds = 100'000'000});
  }
}

TEST(Coordinator, SurvivesNonsenseAndDecidesNothingByItsStatistics) {
  HeapPool pool;
  int rounds = 0;
  for (std::uint64_t seed = 1; seed <= 36; ++seed) {
    const Options options{
        .workers = 3, .merges = seed % 3 == 2, .merge_steps = 2, .forces_sharing = seed % 3 == 1};
    Coordinator usual(options, pool), forgetful(options, pool);
    Rng rng(seed);
    protocol::Assign round;
    for (int i = 0; i < 600; ++i) {
      const NodeId node = worker_node({static_cast<std::uint32_t>(rng.next() % 3)});
      const core::Input input = i == 0 ? core::Started{} : nonsense(rng, node, round, pool);
      const_cast<core::RunStats&>(forgetful.stats()) = {.lockstep = core::LockstepStats{},
                                                        .workers = {{}, {}, {}}};
      const auto sent = all_of<core::Send>(usual.step(i * milliseconds(30), input));
      const auto others = all_of<core::Send>(forgetful.step(i * milliseconds(30), input));
      ASSERT_TRUE(std::ranges::equal(sent, others, {}, &core::Send::message, &core::Send::message))
          << seed;
      for (const core::Send& send : sent) {
        if (!std::holds_alternative<protocol::Assign>(send.message)) continue;
        round = std::get<protocol::Assign>(send.message);
        ++rounds;
      }
    }
  }
  EXPECT_GT(rounds, 50);
}

}  // namespace paceline::lockstep::coordinator_test
