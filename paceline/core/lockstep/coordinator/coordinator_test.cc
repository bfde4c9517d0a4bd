#include "paceline/core/lockstep/coordinator/coordinator.h"

#include "paceline/core/testing.h"

namespace paceline::core::lockstep::coordinator_test {

using namespace testing;

// The first machine is switched off, and the coordinator now runs beside worker 2.
class TakeoverTest : public ::testing::Test {
 protected:
  static std::vector<Machine> machines(bool is_first_present) {
    return {{.workers = 1, .is_present = is_first_present},
            {.first_worker = 1, .workers = 1, .id = 1},
            {.first_worker = 2, .workers = 1, .is_local = true, .id = 2}};
  }
  void take_over(bool is_first_present, bool trusts_all = true) {
    Options options{.machines = machines(is_first_present), .history = {.term = 1}};
    for (Machine& each : options.machines) each.is_trusted = trusts_all || each.is_local;
    coordinator_.emplace(std::move(options), pool_);
    step(Started{});
  }
  void step(const Input& input) {
    const Outputs outputs = coordinator_->step(now_, input);
    if (const auto stop = stop_of(outputs)) exit_code_ = stop->exit_code;
    for (const Send& send : all_of<Send>(outputs)) {
      if (std::holds_alternative<protocol::Finish>(send.message)) ++finished_;
      if (std::holds_alternative<protocol::FetchReplica>(send.message)) fetched_ = send.to;
      if (std::holds_alternative<protocol::Probe>(send.message)) step(from(send.to, send.message));
      if (std::holds_alternative<protocol::Expelled>(send.message))
        refused_.push_back(send.to.index);
    }
  }
  void enroll(std::uint32_t rank, std::uint64_t floats = 10) {
    step(from(worker_node({rank}),
              protocol::Enroll{
                  .process_id = 1, .tensors = {{"w", {floats}}}, .units = 4, .capacity = 4}));
    step(from(worker_node({rank}),
              protocol::Report{.position = {.step = 5, .trained = {{0, 20}}}, .until = 100}));
  }
  Time first_step_or_end(Time until = seconds(60)) {
    while (!coordinator_->stats().training && !exit_code_ && now_ < until) {
      now_ += milliseconds(250);
      step(TimerFired{TimerId::Tick});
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

TEST_F(TakeoverTest, WaitsForNoAbsentMachineAndLetsNoStrangerDefineTheRun) {
  take_over(false);
  enroll(1, 11);
  enroll(2);
  EXPECT_THAT(refused_, ::testing::ElementsAre(1));
  EXPECT_FALSE(coordinator_->stats().training);
  enroll(1);
  EXPECT_EQ(first_step_or_end(), Time{});
}

TEST_F(TakeoverTest, PassesOnNoDecisionsOfAnUntrustedWorker) {
  take_over(false, false);
  enroll(2);
  enroll(1);
  const auto copies_sent = [&](std::uint32_t rank) {
    const Payload record = copy_of(std::as_bytes(std::span("record")), pool_);
    const Outputs outputs =
        coordinator_->step(now_, from(worker_node({rank}), protocol::Decisions{}, record));
    return std::ranges::count(all_of<Send>(outputs), record, &Send::payload);
  };
  EXPECT_EQ(copies_sent(1), 0);
  EXPECT_EQ(copies_sent(2), 1);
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
  enroll(1);
  enroll(2);
  EXPECT_EQ(first_step_or_end(), seconds(2));
}

TEST_F(TakeoverTest, FailsIfTheScriptsHaveEndedAndNobodyHasTheirModel) {
  take_over(false);
  step(StopRequested{ExitCode::Ok, "the script has ended"});
  for (const std::uint32_t rank : {1U, 2U}) step(ProcessDied{.node = worker_node({rank})});
  EXPECT_EQ(exit_code_, std::nullopt) << "the first machine may still bring it";
  first_step_or_end();
  EXPECT_EQ(exit_code_, ExitCode::Failed);
}

TEST_F(TakeoverTest, FetchesTheModelOfAMachineThatIsBackLongAfterItsScriptHasEnded) {
  take_over(false);
  step(StopRequested{ExitCode::Ok, "the script has ended"});
  for (const std::uint32_t rank : {1U, 2U}) step(ProcessDied{.node = worker_node({rank})});
  first_step_or_end(seconds(10));
  step(MachinesChanged{machines(true)});
  enroll(0);
  first_step_or_end(seconds(16));
  EXPECT_EQ(exit_code_, std::nullopt);
  EXPECT_EQ(fetched_, worker_node({0}));
}

TEST_F(TakeoverTest, WithoutWorkersWaitsALimitedTimeForALostMachine) {
  take_over(false);
  for (const std::uint32_t rank : {1U, 2U}) step(ProcessDied{.node = worker_node({rank})});
  EXPECT_NEAR(to_seconds(first_step_or_end()), to_seconds(Timeouts{}.workers), 1);
  EXPECT_EQ(exit_code_, ExitCode::Failed);
}

TEST_F(TakeoverTest, DoesNotWaitForAWorkerToStartOnceTheRunEnds) {
  take_over(true);
  step(StopRequested{ExitCode::Ok, "the script has ended"});
  EXPECT_EQ(first_step_or_end(), Timeouts{}.silence);
  EXPECT_EQ(exit_code_, ExitCode::Failed);
}

// Its host would believe that, and exit at the next election.
TEST_F(TakeoverTest, DoesNotTellAWorkerThatLeavesThatTheRunIsOver) {
  take_over(false);
  enroll(2);
  step(from(worker_node({2}), protocol::Goodbye{}));
  enroll(1);
  first_step_or_end();
  EXPECT_EQ(coordinator_->stats().workers[2].state, WorkerStats::State::Out);
  EXPECT_EQ(finished_, 0);
}

TEST_F(TakeoverTest, TakesNoReplicaFromAWorkerThatItDoesNotTrust) {
  const protocol::Position same{.step = 5, .trained = {{0, 20}}};
  const protocol::Position better{.step = 50, .trained = {{0, 200}}};
  for (const protocol::Message& lie : std::vector<protocol::Message>{
           protocol::Report{.position = better, .until = 100},
           protocol::Report{.position = same, .until = 100, .has_ended = true},
           protocol::Spare{better}}) {
    for (const bool trusts_all : {true, false}) {
      fetched_.reset();
      take_over(false, trusts_all);
      enroll(2);
      enroll(1);
      step(from(worker_node({1}), lie));
      step(PeerDown{worker_node({2})});
      step(StopRequested{});
      for (int i = 0; i < 30; ++i, now_ += milliseconds(250)) {
        step(TimerFired{TimerId::Tick});
      }
      step(from(worker_node({1}), protocol::Report{.released = ~0ULL, .position = better}));
      EXPECT_EQ(fetched_ == worker_node({1}), trusts_all);
      EXPECT_TRUE(trusts_all || coordinator_->stats().version == 5);
    }
  }
}

TEST(DriftCheck, CopiesOnlyIfThePrecisionAndThePriceJustifyIt) {
  const auto drift_to = [](float weight) {
    return DriftCheck()
        .compare({{{0}, {.sample = {4, 1}}}, {{1}, {.sample = {4, weight}}}})
        .drift.at({1});
  };
  for (const float next_in_16_bits : {1 + 0x1p-7F, 1 + 0x1p-10F}) {
    EXPECT_TRUE(drift_to(next_in_16_bits).is_rounding());
    EXPECT_FALSE(drift_to(next_in_16_bits).needs_copy(0.01, 1000));
  }
  EXPECT_FALSE(drift_to(1.001F).is_rounding());
  for (const float weight : {1.001F, 1.0625F}) {
    EXPECT_TRUE(drift_to(weight).needs_copy(1, 100));
    EXPECT_FALSE(drift_to(weight).needs_copy(10, 100));
  }
  for (const float gross : {1.06F, 1.5F}) EXPECT_TRUE(drift_to(gross).needs_copy(10, 0));
}

TEST(DriftCheck, UntrustedWorkersCannotOutvoteATrustedOne) {
  const DriftCheck::Evidence lie{.norm = 1e-6, .sample = {7}, .is_trusted = false};
  const auto verdict =
      DriftCheck().compare({{{0}, {.norm = 1, .sample = {1}}}, {{1}, lie}, {{2}, lie}});
  EXPECT_FALSE(verdict.spoiled);
  EXPECT_EQ(verdict.drift.size(), 2U);
}

TEST(DriftCheck, FindsScriptsThatScaleTheMeanDifferently) {
  DriftCheck check;
  const auto differs = [&](double norm) {
    return check.compare({{{0}, {.norm = 1}}, {{1}, {.norm = norm}}}).has_own_gradients;
  };
  for (const double norm : {1.5, 0.9, 1.01, 0.0, 1e4}) EXPECT_FALSE(differs(norm)) << norm;
  EXPECT_TRUE(differs(1.1));
}

TEST(Members, ProbeOneLinkAtATimeButLetNoWorkerWaitForLong) {
  std::vector<Machine> machines;
  for (std::uint32_t i = 0; i < 4; ++i) {
    machines.push_back({.first_worker = i, .workers = 1, .is_local = i == 0, .id = i});
  }
  const Timeouts timeouts;
  Outputs outputs;
  Outbox out;
  RunStats stats;
  HeapPool pool;
  Members members(Machines(machines, 1), false, timeouts, out, stats, pool);
  const auto last_probe = [&] { return all_of<Send>(outputs).back(); };

  out.begin(Time{}, outputs);
  for (const std::uint32_t rank : {1U, 2U, 3U}) members.enroll({rank}, {});
  while (!members.has_link({1})) {
    ASSERT_EQ(last_probe().to, worker_node({1}));
    members.take({1}, std::get<protocol::Probe>(last_probe().message), 0);
  }
  EXPECT_EQ(last_probe().to, worker_node({2}));  // This worker never answers.

  out.begin(seconds(5), outputs);
  members.start_probes();
  EXPECT_EQ(last_probe().to, worker_node({3}));
}

TEST(Members, MeasureASlowLinkSoonDespiteItsBurstAndKeepItsQueueShort) {
  // The bytes a second, and the seconds for which the worker stalls in its probe of 32 KiB.
  for (const auto& [rate, stall] : {std::pair(9e3, 0.0), {125e3, 0}, {12e6, 0}, {1.3e6, 0.35}}) {
    const Timeouts timeouts;
    Outputs outputs;
    Outbox out;
    RunStats stats;
    HeapPool pool;
    const std::vector<Machine> machines{
        {.first_worker = 0, .workers = 1, .is_local = true, .id = 0},
        {.first_worker = 1, .workers = 1, .is_local = false, .id = 1}};
    Members members(Machines(machines, 1), false, timeouts, out, stats, pool);
    out.begin(Time{}, outputs);
    members.enroll({1}, {});
    while (!members.has_link({1})) {
      const Send probe = all_of<Send>(outputs).back();
      const double limited = std::max(0.0, static_cast<double>(size_of(probe.payload)) - 4096);
      const double delay = 0.04 + (size_of(probe.payload) == 32768 ? stall : 0);
      out.begin(out.now() + from_seconds(delay + 2 * limited / rate), outputs);
      members.take({1}, std::get<protocol::Probe>(probe.message), 0);
    }
    EXPECT_LT(out.now(), seconds(4));
    EXPECT_NEAR(members.link({1}).seconds_per_byte * rate, 1, 0.01);

    outputs.clear();
    const Sender sender(worker_node({1}), 1, {pool.take(kWindowBytes)}, members.window_bytes({1}),
                        out);
    double queued = 0;
    for (const Send& send : all_of<Send>(outputs))
      queued += static_cast<double>(size_of(send.payload));
    EXPECT_NEAR(queued / rate, 0.3, 0.2);
  }
}

TEST(Members, CountTheBrokenLinkOfALateWorkerOnlyIfItsProcessDoesNotComeBack) {
  const Timeouts timeouts;
  Outputs outputs;
  Outbox out;
  RunStats stats;
  HeapPool pool;
  Members members(Machines({}, 2), 0, timeouts, out, stats, pool);
  out.begin(Time{}, outputs);
  for (const std::uint64_t process : {1U, 1U, 2U}) {
    members.enroll({1}, {.process_id = process});
    members.find({1})->standing = Standing::Late;
    members.remove({1}, Failure{.node = worker_node({1}), .cause = FailureCause::Connection});
    members.silent(0);
    EXPECT_EQ(stats.failures.size(), process - 1);
  }
  out.begin(kLongestStall, outputs);
  members.silent(0);
  EXPECT_EQ(stats.failures.size(), 2U);
}

}  // namespace paceline::core::lockstep::coordinator_test
