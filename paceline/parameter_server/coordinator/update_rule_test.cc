#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using UpdateRuleTest = CoordinatorTest;

// Rates of a half, as each push is one of two workers'; the second comes one push late.
TEST_F(UpdateRuleTest, AnUpdateSaysHowLateItsGradientsAre) {
  for (const auto scale : {optim::MomentumScale::None, optim::MomentumScale::Backdated}) {
    options_.momentum_scale = scale;
    make("asp", 2);
    start();
    const auto backdating_of = [&](const PushId& push) {
      return sent<protocol::Decide>(held(push)).at(0).updates.at(0).backdating;
    };
    const auto first = backdating_of({{0}, 1, 0});
    const auto second = backdating_of({{1}, 2, 0});
    if (scale == optim::MomentumScale::None) {
      EXPECT_EQ(first, std::nullopt);
      EXPECT_EQ(second, std::nullopt);
      continue;
    }
    EXPECT_EQ(first, (protocol::Backdating{.share = 0.5, .rate = 0.5}));
    EXPECT_EQ(second, (protocol::Backdating{.share = 0.5, .rate = 0.5, .behind = 0.25}));
  }
}

TEST_F(UpdateRuleTest, UnderBspTheMomentumIsTheConfiguredOne) {
  options_.momentum_scale = optim::MomentumScale::Backdated;
  make("bsp", 2);
  start();
  held({{0}, 1, 0});
  const auto decides = sent<protocol::Decide>(held({{1}, 2, 0}));
  ASSERT_EQ(decides.at(0).updates.at(0).pushes.size(), 2U);
  EXPECT_EQ(decides[0].updates[0].backdating, std::nullopt);
}

// Under ASP, each of the four pushes is a quarter of a step.
TEST_F(UpdateRuleTest, SqrtWorkersDoublesTheRateOfFourWorkers) {
  options_.lr_scale = optim::LrScale::SqrtWorkers;
  for (const auto& [workers, lr] : {std::pair{1U, 0.1F}, {4U, 0.2F / 4}}) {
    make("asp", workers);
    start();
    EXPECT_FLOAT_EQ(sent<protocol::Decide>(held({{0}, 1, 0})).at(0).updates.at(0).lr, lr);
  }
}

// An update of m samples moves by m/M of a step, M being what its superstep was planned to have.
TEST_F(UpdateRuleTest, AShortLastBatchMovesAsItsSamplesDo) {
  make("bsp", 2, 7);  // 2 + 2, then 2 + 1
  start();
  held({{0}, 1, 0});
  const auto whole = sent<protocol::Decide>(held({{1}, 2, 0})).at(0).updates.at(0);
  EXPECT_EQ(whole.lr, 0.1F);
  EXPECT_EQ(whole.weight, 4U);
  held({{0}, 1, 1});
  const auto last = sent<protocol::Decide>(held({{1}, 2, 1}, 1)).at(0).updates.at(0);
  EXPECT_EQ(last.weight, 3U);
  EXPECT_EQ(last.largest, 2U);
  EXPECT_EQ(last.lr, 0.1F) << "one process with the global batch does the same";
  EXPECT_EQ(last.share, 1.0F);
}

TEST_F(UpdateRuleTest, APushAloneMovesAsItsShareOfAWholeSuperstepUpToTheLastOne) {
  for (std::uint32_t budget = 1; budget <= 24; ++budget) {
    make("asp", 4, budget);  // A batch has 2 samples.
    start();
    for (std::uint32_t push = 0; 2 * push < budget; ++push) {
      const std::uint32_t samples = std::min(2U, budget - 2 * push);
      const core::Outputs outputs = held({{push % 4}, push % 4 + 1, push / 4}, samples);
      EXPECT_FLOAT_EQ(sent<protocol::Decide>(outputs).at(0).updates.at(0).lr,
                      0.1F * static_cast<float>(samples) / 8)
          << "push " << push << " of " << budget << " samples";
    }
  }
}

// The mean staleness is 0.75 supersteps of 8 samples, so the cooldown has 30 samples.
TEST_F(UpdateRuleTest, LateGradientsCoolDownAtTheEndForAtMostATwentiethOfTheBudget) {
  options_.momentum_scale = optim::MomentumScale::Backdated;
  for (const auto& [budget, length] : {std::pair(1000U, 30.0), std::pair(200U, 10.0)}) {
    make("asp", 4, budget);
    start();
    for (std::uint32_t push = 0; 2 * push < budget; ++push) {
      const core::Outputs outputs = held({{push % 4}, push % 4 + 1, push / 4});
      ASSERT_NEAR(sent<protocol::Decide>(outputs).at(0).updates.at(0).lr,
                  0.025 * std::min(1.0, (budget - 2 * push) / length), 1e-4)
          << push;
    }
  }
}

// The workers push in turn, so ElasticBSP has many barriers.
TEST_F(UpdateRuleTest, EachWholeBatchOfAScriptIsAnUpdateOfTwoStepsOverTheWorkers) {
  options_.stream_unit = StreamUnit::Batches;
  options_.batch_size = 1;
  options_.momentum_scale = optim::MomentumScale::Backdated;
  for (const auto& [workers, share] : {std::pair(2U, 1.0), std::pair(8U, 0.25)}) {
    make("elastic_bsp:1", workers, 1000);
    start();
    std::vector<protocol::Update> updates;
    std::size_t max_at_once = 0;
    for (std::uint32_t push = 0; push < 30 * workers; ++push) {
      const std::uint32_t worker = push % workers;
      if (worker == 0) now_ += milliseconds(10);
      const auto decides = sent<protocol::Decide>(held({{worker}, worker + 1, push / workers}, 1));
      if (decides.empty()) continue;
      updates.insert(updates.end(), decides[0].updates.begin(), decides[0].updates.end());
      max_at_once = std::max(max_at_once, decides[0].updates.size());
    }
    ASSERT_THAT(updates, SizeIs(30 * workers));
    EXPECT_EQ(max_at_once, workers) << "there was a barrier";
    for (const protocol::Update& update : updates) {
      EXPECT_NEAR(update.lr, 0.1 * share, 1e-7);
      EXPECT_NEAR(update.share, 1.0 / workers, 1e-7) << "buffers move by the workers' mean";
    }
    EXPECT_EQ(updates.back().backdating->share, share);
    EXPECT_NEAR(updates.back().backdating->behind, 0.8 * share * (workers - 1),
                0.2 * share * (workers - 1));
  }
}

// A script's only worker pushes gradients with the given norms.
struct SpikeTest : CoordinatorTest {
  // Returns the update of the last push.
  protocol::Update push(std::span<const double> norms) {
    options_.stream_unit = StreamUnit::Batches;
    options_.batch_size = 1;
    make("asp", 1, 1000);
    start();
    protocol::Update update;
    for (Step step = 0; step < norms.size(); ++step) {
      const protocol::Held report{.push = {{0}, 1, step}, .samples = 1, .norm = norms[step]};
      say(server_node(0), report);
      update = sent<protocol::Decide>(say(server_node(1), report)).at(0).updates.at(0);
    }
    return update;
  }
};

TEST_F(SpikeTest, TheServersClipOnlyIfSomebodyAsks) {
  constexpr double kRareSample[] = {1, 1, 1, 5000};
  EXPECT_EQ(push(kRareSample).max_norm, 0);
  EXPECT_FLOAT_EQ(push(kRareSample).lr, 0.1F);
  EXPECT_THAT(stats().alerts, IsEmpty());
  options_.clip_spikes = 1.5;
  EXPECT_EQ(push(kRareSample).max_norm, 1.5);
  EXPECT_EQ(push(kRareSample).norm, 5000);
}

TEST_F(SpikeTest, ARunWithoutTheGuardWarnsOnceIfItDiverges) {
  constexpr double kExplosion[] = {1, 1, 3, 30, 900, 2e4, 1e6};
  for (const std::string name : {"sgd", "adam"}) {
    options_.optimizer.name = name;
    push(kExplosion);
    ASSERT_THAT(stats().alerts, SizeIs(1));
    EXPECT_EQ(stats().alerts[0].fix, "Lower the learning rate");
  }
  std::vector<double> slow{1};
  while (slow.size() < 400) slow.push_back(1.03 * slow.back());
  push(slow);
  EXPECT_THAT(stats().alerts, SizeIs(1));
}

// Three of four push and all die: once they had moved the model four times too far.
TEST_F(UpdateRuleTest, NoUpdateMovesFurtherThanAWholeSuperstep) {
  make("bsp", 4, 100);
  start();
  for (std::uint32_t w = 0; w < 3; ++w) held({{w}, w + 1, 0});
  std::vector<protocol::Decide> decides;
  const auto note = [&](const core::Outputs& outputs) {
    for (const auto& decide : sent<protocol::Decide>(outputs)) decides.push_back(decide);
  };
  for (std::uint32_t w = 0; w < 4; ++w) note(step(core::PeerDown{worker_node({w}), "reset"}));
  for (int i = 0; i < 60; ++i) {
    now_ += seconds(1);
    for (const std::uint32_t s : {0U, 1U}) say(server_node(s), protocol::Pong{});
    note(step(core::TimerFired{core::TimerId::Tick}));
  }
  int updates = 0;
  for (const auto& decide : decides) {
    for (const auto& update : decide.updates) {
      ++updates;
      EXPECT_FLOAT_EQ(update.lr, 0.075F);
    }
  }
  EXPECT_GT(updates, 0);
}

}  // namespace paceline::parameter_server::coordinator_test
