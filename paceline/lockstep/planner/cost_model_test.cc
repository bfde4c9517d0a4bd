#include "paceline/lockstep/planner/cost_model.h"

#include <gtest/gtest.h>

namespace paceline::lockstep::cost_model_test {

using protocol::Mode;

// Two workers take 10 ms for each of 16 samples. An exchange takes its round trip of 50 ms.
struct Costs : ::testing::Test {
  Costs() {
    for (const std::uint32_t rank : {0U, 1U}) {
      workers.push_back({.id = {rank},
                         .time = sync::StepTime{0, 0.01},
                         .capacity = 16,
                         .link = {0.05, 0},
                         .is_remote = rank > 0});
    }
  }
  double seconds(Mode mode, std::uint64_t share, std::uint64_t steps = 1) {
    const Plan plan{mode, {{{0}, share}, {{1}, share}}, steps};
    return CostModel::of(mode, Estimator(input, workers))->step_seconds(plan);
  }

  PlannerInput input{.batch = {16}, .float32_bytes = 4};
  Candidates workers;
};

TEST_F(Costs, OnlyAMergeBetweenHostsHidesBehindTheSteps) {
  EXPECT_NEAR(seconds(Mode::Synchronous, 8), 0.13, 1e-6);
  EXPECT_NEAR(seconds(Mode::Local, 8), 0.08, 1e-6);
  workers[1].is_remote = false;
  EXPECT_NEAR(seconds(Mode::Local, 8, 5), 0.09, 1e-6);
}

TEST_F(Costs, ANewGroupCostsWhatTheStepsLoseWhileItForms) {
  for (Candidate& worker : workers) worker.has_weights = worker.has_optimizer = true;
  input.backends = {.is_asked_for = true, .forming_seconds = 4};
  for (const Candidate& worker : workers) input.backends.placements[worker.id] = {};
  const Plan plan{Mode::Synchronous, {{{0}, 8}, {{1}, 8}}};
  const Estimator estimator(input, workers);
  const auto model = CostModel::of(plan.mode, estimator);
  EXPECT_NEAR(model->change_seconds(plan), 4 * (1 - 0.085 / 0.13), 1e-6);
  input.backends.group = plan.workers();
  EXPECT_EQ(model->change_seconds(plan), 0);
}

TEST_F(Costs, ATrialCoversItsStepsAndAPlanThatLosesAWorkerEnds) {
  workers[1].time.reset();
  workers[1].link.round_trip = 1;
  for (const Mode mode : {Mode::Synchronous, Mode::Local}) {
    const Estimator estimator(input, workers);
    const auto model = CostModel::of(mode, estimator);
    Plan plan = model->plans(estimator.all).at(0);
    EXPECT_GT(plan.shares.at({1}), 1U);
    model->begin_trial(plan);
    EXPECT_EQ(plan.shares.at({1}), 1U);
    EXPECT_TRUE(model->renew(plan));
    plan.shares.erase({1});
    EXPECT_FALSE(model->renew(plan));
  }
}

}  // namespace paceline::lockstep::cost_model_test
