#include "paceline/monitoring/report/observer/lanes.h"

#include <map>

#include <gtest/gtest.h>

#include "paceline/sim/lockstep/run.h"
#include "paceline/sim/simulate.h"
#include "tests/sim/checked_run.h"

// The simulators know how long each worker has computed, so they can check the lanes.
namespace paceline::experiments {
namespace lanes_test {

using enum monitoring::WorkerState;
using std::chrono::milliseconds;

constexpr double kStep = 1.6;  // Seconds for a batch at speed 1.

// Frames cut each step many times, so the lanes must guess as well as measure.
struct Watch {
  sim::Tap tap() {
    return [this](Time now, const core::Input& input, const core::Outputs& outputs,
                  const core::RunStats& stats) {
      lanes.on_input(now, input);
      for (const core::Output& output : outputs) lanes.on_output(now, output);
      if (!stats.training || (now < next && stats.phase == core::Phase::Training)) return;
      next = now + milliseconds(100);
      monitoring::Frame frame{.seconds = to_seconds(now - stats.started)};
      lanes.drain_into(frame, stats);
      barriers += frame.barriers.size();
      for (const monitoring::LeftOut& work : frame.left_out)
        left_out[work.worker] += work.end - work.begin;
    };
  }
  double seconds(std::uint32_t worker, monitoring::WorkerState state) const {
    return lanes.totals(worker)[static_cast<std::size_t>(state)];
  }

  monitoring::Lanes lanes;
  Time next{};
  std::size_t barriers = 0;
  std::map<std::uint32_t, double> left_out;  // Seconds of each worker.
};

sim::lockstep::Setup script_on(const std::vector<double>& slowdowns) {
  sim::lockstep::Setup setup{.program = {.steps = 40, .epoch_steps = 20, .counts = false}};
  setup.run.workers = static_cast<std::uint32_t>(slowdowns.size());
  for (const double each : slowdowns) {
    setup.cluster.speeds.push_back({.step = from_seconds(kStep * each), .jitter = 0.03});
  }
  setup.cluster.network.latency = std::chrono::microseconds(50);
  return setup;
}

// Expects that each lane has the time of the worker's samples as computing.
sim::lockstep::Outcome watch_script(const sim::lockstep::Setup& setup, Watch& watch) {
  sim::lockstep::Outcome outcome = run(setup, {.tap = watch.tap()});
  EXPECT_EQ(outcome.failure, "");
  for (std::uint32_t w = 0; w < setup.run.workers; ++w) {
    const double batches = static_cast<double>(outcome.stats.workers[w].applied.samples) / 32;
    const double step = to_seconds(std::get<sim::Constant>(setup.cluster.speeds[w].step.of).value);
    EXPECT_NEAR(watch.seconds(w, Computing), batches * step, 0.1 * outcome.seconds) << w;
  }
  return outcome;
}

TEST(LockstepLanes, WhoWaitsForASlowWorkerDoesNotSend) {
  Watch watch;
  sim::lockstep::Setup setup = script_on({1, 1, 3});
  setup.run.must_split = true;
  setup.capacities = {11, 11, 11};
  const double seconds = watch_script(setup, watch).seconds;
  EXPECT_GT(watch.seconds(0, Waiting), 0.5 * seconds);
  EXPECT_LT(watch.seconds(0, Sending), 0.01 * seconds);
  EXPECT_LT(watch.seconds(2, Waiting), 0.05 * seconds);
  EXPECT_EQ(watch.barriers, 40U);
}

TEST(LockstepLanes, ASlowNetworkShowsAsSending) {
  for (const bool merges : {false, true}) {
    Watch watch;
    sim::lockstep::Setup setup = script_on({1, 1});
    setup.run.must_split = true;
    setup.run.merges = merges;
    setup.run.merge_steps = 2;
    setup.run.forces_sharing = !merges;
    setup.run.compression = Compression::Float32;
    setup.program.padding = 10'000;
    setup.cluster.network.bytes_per_second = 30'000;
    const double seconds = watch_script(setup, watch).seconds;
    EXPECT_GT(watch.seconds(0, Sending), 0.3 * seconds) << merges;
    EXPECT_LT(watch.seconds(0, Waiting), 0.2 * seconds) << merges;
  }
}

TEST(LockstepLanes, WhoIsIdleWaitsAndWhoIsDeadIsAway) {
  Watch watch;
  sim::lockstep::Setup setup = script_on({1, 1, 100});
  setup.cluster.agent.restarts = 0;
  setup.cluster.faults = {{.node = worker_node({1}), .at = std::chrono::seconds(30)}};
  const double seconds = watch_script(setup, watch).seconds;
  EXPECT_NEAR(watch.seconds(1, Away), seconds - 30, 1);
  EXPECT_GT(watch.seconds(2, Waiting), 0.6 * seconds);
}

TEST(PolicyLanes, ShowThePushesThatWereCancelledOrDropped) {
  for (const auto& [policy, code] : {std::pair{"bsp", "frc:s=1"}, {"backup:1", ""}}) {
    sim::Scenario scenario;
    scenario.policy = policy;
    scenario.run.code = code;
    scenario.run.workers = 2;
    scenario.run.samples = 120 * scenario.run.batch_size;
    scenario.speeds = {{.step = milliseconds(1000)}, {.step = milliseconds(1700)}};
    Watch watch;
    sim::simulate(scenario, {.tap = watch.tap()});
    EXPECT_EQ(watch.left_out[0], 0) << policy;
    EXPECT_NEAR(watch.left_out[1] / watch.seconds(1, Computing), 1, 0.05) << policy;
  }
}

TEST(PolicyLanes, HaveTheTimeThatWorkersReport) {
  for (const char* policy : {"bsp", "elastic_bsp"}) {
    sim::Scenario scenario;
    scenario.policy = policy;
    scenario.run.workers = 3;
    scenario.run.servers = 2;
    scenario.run.samples = 120 * scenario.run.batch_size;
    scenario.network = {.latency = milliseconds(100)};
    for (const int step : {1000, 1500, 3000}) {
      scenario.speeds.push_back({.step = milliseconds(step), .jitter = 0.1});
    }
    Watch watch;
    const core::RunStats stats = sim::simulate(scenario, {.tap = watch.tap()}).stats;
    for (std::uint32_t w = 0; w < 3; ++w) {
      EXPECT_NEAR(watch.seconds(w, Computing), to_seconds(stats.workers[w].busy),
                  0.03 * to_seconds(stats.last_applied - stats.started))
          << policy << " " << w;
    }
    EXPECT_EQ(watch.barriers, stats.pushes.barriers);
  }
}

}  // namespace lanes_test
}  // namespace paceline::experiments
