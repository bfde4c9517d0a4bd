#include "paceline/monitoring/report/observer/observer.h"

#include <cmath>
#include <limits>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/json.h"
#include "paceline/monitoring/report/prometheus.h"
#include "paceline/monitoring/report/status_text.h"
#include "paceline/monitoring/report/summary.h"

namespace paceline::monitoring {
namespace observer_test {

using namespace std::chrono_literals;
using State = core::WorkerStats::State;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;

// Two workers of a script share each batch of 8 samples, and make ten steps a second.
class ObserverTest : public testing::Test {
 protected:
  ObserverTest() {
    config_.model.script = "train.py";
    config_.cluster.workers = 2;
    stats_.lockstep = {.mode = protocol::Mode::Synchronous, .global_batch = 8, .samples = 8};
    stats_.workers.resize(2, {.state = State::Computing, .machine = "box"});
    start_observer();
  }
  void start_observer() { observer_.emplace(Observer::Options{config_, "a-run", 1000, frame_}); }
  void begin_training() {
    stats_.phase = core::Phase::Training;
    stats_.training = true;
    stats_.started = now_;
    look();
  }
  bool hear(std::uint32_t rank, protocol::Message message) {
    return observer_->on_input(now_, core::Received{worker_node({rank}), std::move(message), {}},
                               stats_);
  }
  void say(std::uint32_t rank, protocol::Message message) {
    observer_->on_output(now_, core::Send{worker_node({rank}), std::move(message), {}});
  }
  void look() {
    stats_.now = now_;
    frame_ = observer_->frame(now_, stats_);
    points_.insert(points_.end(), frame_.points.begin(), frame_.points.end());
  }
  // `steps` are made in each half of a second.
  void pass(Duration time, std::uint64_t steps = 5) {
    for (const Time end = now_ + time; now_ < end; look()) {
      now_ += 500ms;
      stats_.version += steps;
      stats_.samples.applied += steps;
      if (steps > 0) stats_.last_applied = now_;
      for (std::uint32_t rank = 0; rank < stats_.workers.size(); ++rank) {
        if (stats_.workers[rank].state == State::Out || rank == silent_) continue;
        hear(rank, protocol::Ping{});
        stats_.workers[rank].steps += steps;
        stats_.workers[rank].applied.samples += steps * (rank == 0 ? 6 : 2);
      }
    }
  }
  void log_loss(double value) {
    for (const std::uint32_t rank : {0U, 1U}) {
      hear(rank, protocol::Telemetry{.metrics = {{"loss", stats_.version, value, 4}}});
    }
    pass(500ms);
  }
  // In each second the worker of another machine computes, and then sends for `sending`.
  void exchange(Duration time, Duration sending) {
    for (const Time end = now_ + time; now_ < end; look()) {
      say(1, protocol::Assign{.round = ++round_, .mode = protocol::Mode::Synchronous});
      now_ += 1s - sending / 2;
      hear(1, protocol::Bucket{.exchange = {round_, 0}});
      say(1, protocol::Commit{.exchange = {round_, 0}});
      now_ += sending / 2;
      hear(0, protocol::Ping{});
      hear(1, protocol::Report{
                  .finished = round_,
                  .released = round_,
                  .step_nanoseconds = static_cast<std::uint64_t>(Duration(1s - sending).count()),
                  .exchange_nanoseconds = static_cast<std::uint64_t>(sending.count())});
    }
  }
  const Json& status(const char* name) const { return frame_.status.at(name); }
  const Json& worker(std::size_t rank) const { return status("workers").at(rank); }
  std::vector<std::string> active() const {
    std::vector<std::string> kinds;
    for (const Json& alert : status("alerts")) {
      EXPECT_NE(text(alert, "fix"), "");
      if (alert["active"] == true) kinds.push_back(alert["kind"]);
    }
    return kinds;
  }

  store::RunSpec config_ = store::script_defaults();
  core::RunStats stats_;
  Time now_ = 7s;
  std::optional<std::uint32_t> silent_;
  std::uint64_t round_ = 0;
  Frame frame_;
  std::vector<Point> points_;
  std::optional<Observer> observer_;
};

TEST_F(ObserverTest, WhatIsUnknownIsNull) {
  look();
  EXPECT_EQ(frame_.began, 0);
  for (const char* name :
       {"total_steps", "progress", "seconds_left", "steps_per_second", "time", "samples_per_second",
        "advice", "train_loss", "checkpoint_age_seconds"}) {
    EXPECT_TRUE(status(name).is_null()) << name;
  }
  for (const char* name : {"device", "memory_bytes", "sent_bytes", "heard_seconds", "samples_share",
                           "steps_per_second", "samples_per_second"}) {
    EXPECT_TRUE(worker(0).at(name).is_null()) << name;
  }
}

TEST_F(ObserverTest, AHealthyRunHasSpeedsAndNoAlerts) {
  begin_training();
  pass(20s);
  EXPECT_EQ(frame_.began, 1007);
  EXPECT_EQ(status("step"), 200);
  EXPECT_EQ(status("samples_per_second"), 80);
  EXPECT_EQ(worker(1)["samples_per_second"], 20);
  EXPECT_EQ(worker(1)["samples_share"], 0.25);
  EXPECT_EQ(worker(1)["machine"], "box #1");
  pass(20s, 0);  // The scripts validate.
  EXPECT_EQ(status("steps_per_second"), 0);
  observer_->on_freeze(now_ += 1min, 1min);  // The whole machine is frozen.
  look();
  stats_.workers[1].state = State::Out;  // It leaves on purpose.
  pass(20s);
  EXPECT_EQ(worker(1)["present"], false);
  EXPECT_THAT(status("alerts"), IsEmpty());
  stats_.phase = core::Phase::Done;
  look();
  EXPECT_DOUBLE_EQ(status("steps_per_second"), 400.0 / 120);
}

TEST_F(ObserverTest, KnowsTheSpeedAlthoughTheLastBatchIsShort) {
  stats_.lockstep->samples = 0;
  stats_.start = R"({"batching": {"batch_size": 4, "accumulation": 2}})";
  begin_training();
  pass(5s);
  EXPECT_EQ(status("samples_per_second"), 80);
}

TEST_F(ObserverTest, UnderAPolicyTheSpeedUpComesFromTheScriptsOwnTimes) {
  stats_.lockstep.reset();
  begin_training();
  pass(2s);
  EXPECT_EQ(status("speedup"), nullptr);
  for (core::WorkerStats& each : stats_.workers) each.cost.batch = 0.2;
  look();
  EXPECT_EQ(status("speedup"), 2);
}

TEST_F(ObserverTest, StepsOfHalfAMinuteHaveASteadySpeed) {
  begin_training();
  for (int step = 0; step < 3; ++step) {
    pass(29500ms, 0);
    if (step > 0) {
      EXPECT_DOUBLE_EQ(status("steps_per_second"), 1.0 / 30);
    }
    pass(500ms, 1);
  }
}

TEST_F(ObserverTest, TheTimeLeftCountsValidationAndDoesNotJumpWithIt) {
  stats_.version = stats_.samples.applied = stats_.samples.before = 5000;  // --resume
  hear(0, protocol::Telemetry{.total_steps = 9000, .epoch_steps = 200});
  begin_training();
  pass(5s);
  EXPECT_NEAR(status("seconds_left"), 395, 1);
  EXPECT_DOUBLE_EQ(status("progress"), 5050.0 / 9000);
  pass(15s);
  for (int tick = 0; tick < 8 * 60; ++tick) {  // An epoch validates for 10 s, and trains for 20 s.
    pass(500ms, tick % 60 < 20 ? 0 : 5);
    const double truth = 0.15 * static_cast<double>(9000 - stats_.version);
    if (tick >= 60) {
      ASSERT_NEAR(status("seconds_left"), truth, 0.02 * truth) << tick;
    }
  }
}

TEST_F(ObserverTest, CountsStepsAsTheScriptDoes) {
  stats_.samples.budget = 400;
  begin_training();
  hear(0, protocol::Telemetry{.first_step = 50, .step_batches = 4});
  pass(10s);
  EXPECT_EQ(status("step"), 75);
  EXPECT_EQ(status("total_steps"), 150);
  EXPECT_NEAR(status("seconds_left"), 30, 3);
  stats_.samples.budget = 0;
  hear(0, protocol::Telemetry{.total_steps = 60});
  look();
  EXPECT_TRUE(status("progress").is_null()) << "the script has passed that end";
}

TEST_F(ObserverTest, AResumedRunDoesNotTakeItsBatchesForSteps) {
  stats_.samples.applied = stats_.samples.before = 200;
  look();
  EXPECT_TRUE(status("step").is_null());
  hear(0, protocol::Telemetry{.step_batches = 2});
  look();
  EXPECT_EQ(status("step"), 100);
}

TEST_F(ObserverTest, AWorkerIsSilentThenLostThenBack) {
  begin_training();
  pass(5s);
  silent_ = 1;
  pass(4s);
  EXPECT_THAT(active(), IsEmpty());
  pass(1s);
  EXPECT_THAT(active(), ElementsAre("silent"));
  stats_.workers[1].state = State::Out;
  stats_.failures.push_back({.node = worker_node({1}), .text = "killed", .at = now_ - 7s});
  pass(1min);
  EXPECT_THAT(active(), ElementsAre("lost"));
  EXPECT_EQ(status("alerts")[1]["text"], "worker 1 on box was lost: killed");
  EXPECT_EQ(status("alerts")[1]["machine"], "box #1");
  silent_.reset();
  hear(1, protocol::Enroll{});
  stats_.workers[1].state = State::Computing;
  pass(1s);
  stats_.workers[1].state = State::Out;  // This time it leaves on purpose.
  pass(1s);
  EXPECT_THAT(active(), IsEmpty());
  EXPECT_EQ(status("alerts").size(), 2U);
}

TEST_F(ObserverTest, ALostHostKeepsTheNameThatTellsItFromItsNamesake) {
  begin_training();
  (void)observer_->frame(now_, stats_, {"box", "box (10.0.0.2)"});
  stats_.workers[1].state = State::Out;
  stats_.failures.push_back({.node = worker_node({1}), .text = "killed"});
  frame_ = observer_->frame(now_, stats_, {"box"});
  EXPECT_EQ(status("alerts")[0]["text"], "worker 1 on box (10.0.0.2) was lost: killed");
  EXPECT_EQ(worker(1)["machine"], "box (10.0.0.2)");
}

TEST_F(ObserverTest, ALateWorkerCatchesUpWithoutAnAlert) {
  begin_training();
  say(1, protocol::Assign{.round = 1, .mode = protocol::Mode::Synchronous});
  say(0, protocol::Assign{.round = 1, .mode = protocol::Mode::Synchronous});
  pass(1s);
  say(1, protocol::RollCall{2});
  for (const std::uint32_t rank : {0U, 1U}) say(rank, protocol::Abandon{1});
  hear(1, protocol::Report{.released = 1});
  stats_.workers[1].state = State::Late;
  stats_.workers[1].late.stalls = 1;
  silent_ = 1;
  pass(500ms);
  EXPECT_EQ(frame_.left_out, (std::vector<LeftOut>{{1, 0, 1}, {0, 0, 1}}));
  pass(19500ms);
  EXPECT_THAT(status_block(frame_.status, "", {.has_color = false}).back(), HasSubstr("  late"));
  EXPECT_THAT(prometheus_text(frame_.status, 0),
              HasSubstr(R"(worker_stalls_total{worker="1",machine="box #1"} 1)"));
  hear(1, protocol::Report{.released = 2});
  say(1, protocol::Assign{
             .round = 8, .mode = protocol::Mode::Synchronous, .replay = protocol::Replay{3}});
  say(1, protocol::Assign{.round = 9, .mode = protocol::Mode::Synchronous});
  pass(2s);
  hear(1, protocol::Report{.finished = 8, .released = 8});
  pass(3s);
  EXPECT_NEAR(worker(1)["seconds"]["computing"], 1 + 3, 1e-9);
  EXPECT_NEAR(worker(1)["seconds"]["late"], 20, 1e-9);
  EXPECT_NEAR(worker(1)["seconds"]["catching_up"], 2, 1e-9);
  EXPECT_THAT(status("alerts"), IsEmpty());
}

TEST_F(ObserverTest, AStallUnderAPolicyIsListedAndHasNoSpeed) {
  stats_.lockstep.reset();
  begin_training();
  pass(5s);
  stats_.workers[1].state = State::Late;
  stats_.workers[1].late = {.stalls = 1, .cost = 1s};
  ++stats_.pushes.cancelled;
  pass(2s);
  EXPECT_EQ(worker(1)["steps_per_second"], 0);
  EXPECT_EQ(status("stalls")[0]["late_seconds"], nullptr);
  stats_.workers[1].state = State::Computing;
  stats_.workers[1].late.away = 2s;
  pass(1s);
  start_observer();
  pass(1s);
  EXPECT_EQ(status("stalls"), Json::parse(R"([{"rank": 1, "at_seconds": 4, "step": 55,
    "substitutes": [0], "late_seconds": 2, "cost_seconds": 1}])"));
}

TEST_F(ObserverTest, AFailureHasTheStepOfTheRun) {
  begin_training();
  pass(5s);
  stats_.failures.push_back({.node = worker_node({1}), .at = 5s, .at_step = 7});
  hear(0, protocol::Ping{});
  pass(5s);
  start_observer();
  pass(1s);
  const Json summary = summary_json(config_, stats_, {.status = frame_.status});
  EXPECT_EQ(summary["failures"][0]["step"], 50);
}

TEST_F(ObserverTest, AWorkerHasReceivedAtLeastWhatItHasPulled) {
  begin_training();
  hear(1, protocol::Telemetry{.received_bytes = 208});
  hear(1, protocol::Progress{.pulled_bytes = 5000});
  look();
  EXPECT_EQ(worker(1)["received_bytes"], 5000);
}

TEST_F(ObserverTest, AMachineThatHasJoinedAgainIsNoLongerAway) {
  stats_.workers[1].machine = "laptop";
  begin_training();
  pass(10s);
  stats_.workers[1].state = State::Out;
  pass(20s);
  EXPECT_NEAR(status("time")["away"], 20.0 / 60, 0.02);
  stats_.workers.push_back({.state = State::Computing, .machine = "laptop"});
  pass(70s);
  EXPECT_NEAR(status("time")["away"], 20.0 / 200, 0.02);
}

TEST_F(ObserverTest, TheLossAndTheCheckpointsRaiseOneAlertEach) {
  begin_training();
  log_loss(0.5);
  EXPECT_EQ(status("train_loss"), 0.5);
  EXPECT_THAT(observer_->take_lines(),
              ElementsAre(R"({"seconds":0.0,"step":0,"metrics":{"loss":0.5}})"));
  stats_.checkpoints.problem = "the disk is full";
  for (const double loss : {std::nan(""), 0.4, HUGE_VAL}) {
    log_loss(loss);
    EXPECT_THAT(active(), testing::Contains("loss"));
  }
  stats_.checkpoints.problem = "";  // The next one is on its way.
  pass(11s);
  EXPECT_THAT(active(), testing::UnorderedElementsAre("loss", "checkpoint"));
  EXPECT_TRUE(status("metrics").at("loss").is_null());
  ++stats_.checkpoints.written;
  log_loss(0.3);
  pass(3s);
  EXPECT_THAT(active(), IsEmpty());
  EXPECT_EQ(status("alerts").size(), 2U);
  EXPECT_EQ(status("checkpoint_age_seconds"), 3);
}

TEST_F(ObserverTest, AnIdleWorkerDoesNotHoldBackTheLoss) {
  begin_training();
  log_loss(2);
  stats_.workers[1].state = State::Idle;
  hear(0, protocol::Telemetry{.metrics = {{"loss", stats_.version, 0.5, 8}}});
  pass(2s);
  hear(1, protocol::Telemetry{});
  look();
  EXPECT_EQ(status("train_loss"), 0.5);
}

TEST_F(ObserverTest, AnAlertKeepsItsTextAndItsFixApart) {
  stats_.alerts = {{core::AlertKind::Hang, {1}, "It hangs", 0s, "If that is normal, wait"},
                   {core::AlertKind::Memory, {1}, "It is full. It starts again", 0s}};
  begin_training();
  EXPECT_THAT(active(), ElementsAre("hang", "memory"));
  EXPECT_EQ(status("alerts")[0]["text"], "It hangs");
  EXPECT_EQ(status("alerts")[0]["fix"], "If that is normal, wait");
  EXPECT_EQ(status("alerts")[1]["text"], "It is full. It starts again");
}

TEST_F(ObserverTest, OnlyALastingSlowNetworkIsAnAlert) {
  config_.cluster.workers = 1;
  start_observer();
  begin_training();
  exchange(1min, 400ms);
  exchange(5s, 900ms);
  exchange(1min, 400ms);
  EXPECT_THAT(status("alerts"), IsEmpty());
  exchange(1min, 700ms);
  EXPECT_THAT(active(), ElementsAre("network"));
  exchange(1min, 400ms);
  EXPECT_THAT(active(), ElementsAre("network"));
  exchange(1min, 100ms);
  EXPECT_THAT(active(), IsEmpty());
  stats_.lockstep->mode = protocol::Mode::Alone;
  stats_.lockstep->reason = "worker 0 trains alone; a larger batch or a faster network would help";
  pass(1min);
  EXPECT_THAT(active(), ElementsAre("network"));
}

TEST_F(ObserverTest, TheNextCoordinatorGoesOn) {
  begin_training();
  hear(1, protocol::Telemetry{.device = "CPU", .sent_bytes = 100});
  hear(1, protocol::Telemetry{.sent_bytes = 30});  // This is its next process.
  exchange(4s, 100ms);
  log_loss(HUGE_VAL);
  const Frame last = frame_;
  const std::uint64_t applied = std::exchange(stats_.samples.applied, 0);
  stats_.version = 0;
  stats_.phase = core::Phase::Starting;
  stats_.training = false;
  start_observer();
  look();
  for (const char* name : {"step", "batches", "alerts", "seconds", "time"}) {
    EXPECT_EQ(status(name), last.status[name]) << name;
  }
  EXPECT_EQ(frame_.began, last.began);
  EXPECT_EQ(worker(1)["seconds"], last.status["workers"][1]["seconds"]);
  EXPECT_EQ(worker(1)["device"], "CPU");
  stats_.samples.applied = applied;
  hear(1, protocol::Telemetry{.sent_bytes = 40});
  hear(1, protocol::Telemetry{.sent_bytes = 45});
  look();
  EXPECT_EQ(worker(1)["sent_bytes"], 135);
}

TEST_F(ObserverTest, NoTelemetryReachesTheRoleOrDamagesAFrame) {
  constexpr auto kMax = std::numeric_limits<std::uint64_t>::max();
  stats_.workers[1].state = State::Out;  // The run has not admitted it.
  begin_training();
  const protocol::Telemetry stranger{.metrics = {{"loss", 1, HUGE_VAL, 1}}, .device = "GPU"};
  EXPECT_FALSE(hear(1, stranger));
  EXPECT_FALSE(hear(4'000'000'000, stranger));
  EXPECT_TRUE(hear(0, protocol::Ping{}));
  protocol::Telemetry hostile{{{"loss", 1, 1, 0}, {"a", 1, 1, HUGE_VAL}, {"\xff", kMax, 1, 1}},
                              "\x1b[2J\xff",
                              kMax,
                              kMax,
                              kMax,
                              kMax,
                              kMax,
                              kMax,
                              kMax,
                              kMax};
  for (int i = 0; i < 1000; ++i) hostile.metrics.push_back({std::to_string(i), 1, 1, 1});
  EXPECT_FALSE(hear(0, hostile));
  for (int i = 0; i < 10; ++i) {
    pass(500ms);
    EXPECT_TRUE(frame_of(parse_json_or_null(to_json(frame_).dump(), kPeerJson)));
  }
  EXPECT_TRUE(parse_json(frame_.status.dump(), kPeerJson));
  EXPECT_THAT(status("alerts"), IsEmpty());
  EXPECT_EQ(status("step"), 50);
  EXPECT_EQ(worker(0)["device"], "?[2J?");
  EXPECT_TRUE(worker(1)["device"].is_null());
}

TEST_F(ObserverTest, AModelInCxxHasCurvesAndProgressWithoutTelemetry) {
  config_ = {};
  config_.train.batch_size = 5;
  stats_.lockstep.reset();
  stats_.samples.budget = 1000;
  stats_.pushes.applied = 1;
  stats_.train_loss = 0.7;
  start_observer();
  begin_training();
  stats_.evaluations.push_back({.at = 1s, .samples = 10, .accuracy = 0.9});
  pass(10s);
  EXPECT_EQ(status("step"), 20);
  EXPECT_EQ(status("total_steps"), 200);
  EXPECT_NEAR(status("seconds_left"), 90, 1e-6);
  EXPECT_THAT(text(frame_.status, "reason"), HasSubstr("fast workers make more steps"));
  EXPECT_EQ(std::ranges::count(points_, "loss", &Point::name), 20);
  EXPECT_EQ(std::ranges::count(points_, Point{"test_accuracy", 2, 1, 0.9}), 1);
  EXPECT_EQ(std::ranges::count(points_, "samples_per_second", &Point::name), 5);
  hear(1, protocol::Progress{.loss = std::nanf(""), .problem = "no gradient"});
  look();
  EXPECT_THAT(active(), ElementsAre("loss"));
}

TEST_F(ObserverTest, OnlyALongFreezeRestartsTheEta) {
  stats_.samples.budget = 1000;
  begin_training();
  for (int second = 0; second < 10; ++second) {
    observer_->on_freeze(now_, 500ms);
    pass(1s);
  }
  EXPECT_NEAR(number(frame_.status, "seconds_left").value_or(0), 90, 1e-6);
  observer_->on_freeze(now_ += 60s, 60s);
  for (int second = 0; second < 10; ++second) pass(1s);
  EXPECT_NEAR(number(frame_.status, "seconds_left").value_or(0), 80, 1e-6);
}

// Worker 0 computes both partitions. Worker 1 holds a copy of the second one.
class PartitionedObserverTest : public ObserverTest {
 protected:
  PartitionedObserverTest() {
    config_ = {};
    config_.train.batch_size = 5;
    stats_.lockstep.reset();
    stats_.samples.budget = 1000;
    stats_.batches_per_step = 2;
    stats_.workers[1].machine = "laptop";
    stats_.partitions = {{"north", 30, 1, {{0}}, {{0}}}, kSouth};
    start_observer();
    begin_training();
    pass(10s);
  }
  const core::PartitionStats kSouth{"so\"uth\xff", 70, 2, {{0}, {1}}, {{0}}};
};

TEST_F(PartitionedObserverTest, CountsUpdatesAndNamesTheHostsOfEachPartition) {
  EXPECT_EQ(status("step"), 10);
  EXPECT_EQ(status("total_steps"), 100);
  EXPECT_EQ(status("steps_per_second"), 1);
  EXPECT_THAT(active(), IsEmpty()) << "north has never had a second copy";
  EXPECT_THAT(status_report(frame_.status),
              HasSubstr("partitions  samples  copies  held by      computed by\n"
                        "north            30       1  box          box\n"
                        "so\"uth?          70       2  box, laptop  box\n"));
  EXPECT_THAT(prometheus_text(frame_.status, 0), HasSubstr(R"({partition="so\"uth?"} 2)"));
}

TEST_F(PartitionedObserverTest, ALastCopyIsAnAlertUnderEachCoordinatorUntilACopyReturns) {
  stats_.partitions[1] = {"south", 70, 1, {{0}}, {{0}}};
  look();
  EXPECT_THAT(active(), ElementsAre("last_copy"));
  start_observer();
  pass(5s);
  EXPECT_THAT(active(), ElementsAre("last_copy"));
  EXPECT_EQ(status("alerts")[0]["text"], "only one host is left with partition south");
  stats_.partitions[1] = kSouth;
  look();
  EXPECT_THAT(active(), IsEmpty());
}

TEST_F(PartitionedObserverTest, SilentHoldersAreAnAlertLikeTheOthers) {
  EXPECT_THAT(prometheus_text(frame_.status, 0), HasSubstr(R"(alerts{kind="holder"} 0)"));
  const Json alert = {{"kind", "holder"}, {"text", "the run waits"}, {"active", true}};
  EXPECT_TRUE(AlertLog(Json{{"alerts", Json::array({alert})}}).is_active("holder"));
}

TEST_F(PartitionedObserverTest, ARunThatWaitsForAPartitionShowsNoSpeed) {
  stats_.partitions[1] = {"south", 70};
  pass(4s, 0);
  EXPECT_EQ(status("phase"), "waiting");
  EXPECT_THAT(active(), ElementsAre("partition"));
  for (const char* name : {"samples_per_second", "seconds_left", "advice"})
    EXPECT_TRUE(status(name).is_null()) << name;
  EXPECT_TRUE(worker(0)["samples_per_second"].is_null());
  stats_.partitions[1] = kSouth;
  pass(1s);
  EXPECT_EQ(status("phase"), "training");
  EXPECT_EQ(status("samples_per_second"), 10);
  EXPECT_EQ(status("partition_wait_seconds"), 4);
  EXPECT_THAT(active(), IsEmpty());
}

TEST_F(PartitionedObserverTest, TheRunWaitsWhileTheLastHolderIsSilent) {
  silent_ = 0;
  pass(5s, 0);
  EXPECT_EQ(status("phase"), "waiting");
  EXPECT_EQ(status("samples_per_second"), nullptr);
  EXPECT_EQ(status("alerts")[1]["text"],
            "the run waits, because no host with partition north answers");
  silent_.reset();
  pass(1s);
  EXPECT_EQ(status("phase"), "training");
  EXPECT_THAT(active(), IsEmpty());
}

TEST(AdviceTest, NamesAStragglerForWhichNobodyWaits) {
  const Json status = Json::parse(R"({"seconds": 60, "code": "none", "time": {"computing": 0.9},
    "workers": [{"rank": 0, "machine": "vm #0", "steps_per_second": 8, "samples_per_second": 80,
                 "steps_per_second_alone": 9},
                {"rank": 1, "machine": "vm #1", "steps_per_second": 3, "samples_per_second": 30,
                 "steps_per_second_alone": 3}]})");
  EXPECT_THAT(advice(status, {}), HasSubstr("straggler is worker 1 on vm, which is 3.0 times"));
}

TEST(AdviceTest, NamesTheLargestLossAndAnOptionThatFits) {
  Json status = Json::parse(R"({"seconds": 60, "policy": "bsp", "code": "none",
    "time": {"computing": 0.6, "sending": 0.1, "waiting": 0.3, "away": 0},
    "workers": [{"machine": "gpu", "seconds": {"computing": 18, "sending": 6, "waiting": 36}},
                {"rank": 1, "machine": "laptop", "seconds": {"computing": 54, "sending": 6}}]})");
  EXPECT_THAT(
      advice(status, {}),
      HasSubstr("wait 30% of the time, mostly for worker 1 on laptop: with `--sync elastic_bsp`"));
  status["partition_wait_seconds"] = 15;
  EXPECT_THAT(advice(status, {}), HasSubstr("some partition had no host"));
  status["partition_wait_seconds"] = 0;
  status["workers"][0]["idle"] = true;
  EXPECT_THAT(advice(status, {}), HasSubstr("are idle"));
  status["time"] = {{"computing", 0.4}, {"sending", 0.6}};
  EXPECT_THAT(advice(status, {.has_network = true}), HasSubstr("a faster network"));
  status["mode"] = "synchronous";
  status["time"] = {{"computing", 0.5}, {"waiting", 0.3}, {"late", 0.2}};
  EXPECT_THAT(advice(status, {}), HasSubstr("Late workers lose 20%"));
  status["time"] = {{"computing", 0.9}, {"sending", 0.1}};
  EXPECT_THAT(advice(status, {}), HasSubstr("gain little"));
}

}  // namespace observer_test
}  // namespace paceline::monitoring
