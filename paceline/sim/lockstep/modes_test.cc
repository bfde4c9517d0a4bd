#include <algorithm>
#include <cmath>

#include <gmock/gmock.h>

#include "paceline/base/text.h"
#include "paceline/sim/lockstep/model.h"
#include "tests/fixtures/lockstep/exchange/testing.h"
#include "tests/sim/checked_run.h"

namespace paceline::sim::lockstep::modes_test {

using paceline::lockstep::PlannerInput;
using protocol::Mode;
using std::chrono::milliseconds;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

constexpr std::uint64_t kGlobalBatch = 12;
constexpr std::uint64_t kStepsPerSetting = 12;
constexpr std::uint64_t kSteps = 3 * kStepsPerSetting;
constexpr std::uint64_t kFloats = 1000;

// As under Adam, a step moves each weight by 1 at most, however large the gradient is. Gradients
// are at least 1000 times as large, and each one is half as large as the one before. So a rounding
// error shows if it reaches the weights, or a much later gradient.
class SteepLearner final : public Learner {
 public:
  SteepLearner() { stir(direction_, 1, 0.5F); }

  std::vector<Tensor> tensors() const override { return {{.name = "weights", .shape = {kFloats}}}; }
  Model first_model(std::uint64_t) override { return {std::vector<float>(kFloats)}; }
  void gradient(const Model&, const paceline::lockstep::Ranges& parts, bool, bool,
                std::span<float> gradient) override {
    if (parts.empty()) return;
    std::ranges::copy(direction_, gradient.begin());
    stir(gradient, parts[0].begin, 0.02F);
    const float scale = scale_at(parts[0].begin / kGlobalBatch);
    for (float& value : gradient) value *= scale;
  }
  void update(Model& model, std::span<const float> gradient, double, std::uint64_t step) override {
    const float scale = scale_at(step);
    for (std::size_t i = 0; i < kFloats; ++i) model.values[i] += gradient[i] / scale;
  }
  std::string check(std::span<const float> model, const protocol::Position& position) override {
    for (std::size_t i = 0; i < kFloats; ++i) {
      const float alone = static_cast<float>(position.step) * direction_[i];
      distance = std::max(distance, std::isnan(model[i]) ? HUGE_VALF : std::abs(model[i] - alone));
    }
    return {};
  }

  float distance = 0;  // Largest distance of any replica's weight from that of the script alone.

 private:
  static float scale_at(std::uint64_t step) {
    return std::ldexp(1000.0F, static_cast<int>(kSteps - step));
  }

  std::vector<float> direction_ = std::vector<float>(kFloats);
};

using Setting = std::pair<Mode, Compression>;
constexpr Setting kSparse{Mode::Local, Compression::Sparse};
constexpr Setting kSettings[] = {{Mode::Alone, Compression::Float32},
                                 {Mode::Synchronous, Compression::Float32},
                                 {Mode::Local, Compression::Float32},
                                 kSparse};

PlannerInput forcing(Setting setting, PlannerInput planner_input) {
  const auto [mode, compression] = setting;
  planner_input.user.compression = compression;
  planner_input.user.merges = paceline::lockstep::merges(mode);
  planner_input.user.forces_sharing = mode == Mode::Synchronous;
  return planner_input;
}

// With two hosts the coordinator averages, and with three the aggregators do.
struct Modes : ::testing::TestWithParam<std::uint32_t> {
  Modes() {
    setup.cluster.speeds.assign(GetParam(), {.step = milliseconds(1000) * GetParam()});
    setup.cluster.hosts.assign(GetParam(), {.link = LinkOptions{milliseconds(1), 10'000}});
    setup.run.quorum.machines = GetParam();
    setup.run.must_split = true;  // The planner must not overrule the settings.
  }

  // Trains with the first setting, the second one, and the first one again.
  Outcome train(Setting first, Setting second) {
    learner = {};
    settings.clear();
    setup.run.merges = first.first == Mode::Local || second.first == Mode::Local;
    setup.run.merge_steps = 2;
    std::uint64_t step = 0;
    setup.run.choose = [&](const PlannerInput& planner_input, auto workers, const auto&) {
      const Setting setting = step / kStepsPerSetting == 1 ? second : first;
      if (setting.first == Mode::Alone && !workers.empty()) workers = workers.first(1);
      auto plan = paceline::lockstep::choose(forcing(setting, planner_input), workers, {});
      if (plan && setting.second == Compression::Sparse) plan->encoding.bits = bits;
      // A merge weights the unsent changes of earlier steps by the present shares.
      if (plan && plan->mode == Mode::Local) {
        for (auto& [worker, share] : plan->shares) share = kGlobalBatch / plan->shares.size();
      }
      return plan;
    };
    const auto watch = [&](Time, const core::Input&, const core::Outputs& outputs,
                           const core::RunStats&) {
      for (const core::Output& output : outputs) {
        if (const auto* log = std::get_if<core::Log>(&output))
          refusals += log->text.starts_with(paceline::lockstep::MergeGuard::kRefusal);
        if (const auto* save = std::get_if<core::Save>(&output)) saved = save->checkpoint;
        const auto* send = std::get_if<core::Send>(&output);
        const auto* round = send ? std::get_if<protocol::Assign>(&send->message) : nullptr;
        if (round == nullptr || round->replay) continue;
        step = round->step + round->steps;
        // One worker bridges the time in which the others get its weights.
        if (round->route.workers == 1 && round->mode != Mode::Alone) continue;
        const Setting setting{round->mode, round->encoding.compression};
        if (settings.empty() || settings.back() != setting) settings.push_back(setting);
        has_spread_merges |= setting == kSparse && paceline::lockstep::is_spread(round->route);
      }
    };
    return run(setup, learner, {.tap = watch});
  }

  // One weight in each of worker 1's buckets is huge, in the first attempts of the fifth round.
  void corrupt_attempts(std::uint32_t attempts) {
    setup.corrupt = [this, attempts](NodeId from, core::Send& send) {
      const auto* bucket = std::get_if<protocol::Bucket>(&send.message);
      if (bucket == nullptr || from != worker_node({1})) return;
      if (bucket->exchange.round != 5 || bucket->attempt >= attempts) return;
      std::vector<float> values(bucket->format.floats);
      paceline::lockstep::unpack(bucket->format, send.payload, values);
      if (values.size() > bucket->format.lossless) values[bucket->format.lossless] = 1000;
      send.payload = paceline::lockstep::pack(bucket->format, values, pool);
    };
  }

  HeapPool pool;
  lockstep::Setup setup{
      .program = {.global_batch = kGlobalBatch, .steps = kSteps, .epoch_steps = kSteps}};
  SteepLearner learner;
  double bits = paceline::lockstep::kFinalBits;
  std::vector<Setting> settings;  // The settings of the last run, in their order.
  core::Checkpoint saved;
  unsigned refusals = 0;
  bool has_spread_merges = false;
};

TEST_P(Modes, NoChangeOfPlanLeadsAwayFromTheWeightsAlone) {
  for (const Setting& first : kSettings) {
    for (const Setting& second : kSettings) {
      const auto has = [&](Mode mode) { return first.first == mode || second.first == mode; };
      if (has(Mode::Local) && has(Mode::Synchronous)) continue;  // No run has both.
      if (first == second) continue;
      SCOPED_TRACE(cat("settings ", &first - kSettings, " and ", &second - kSettings));
      EXPECT_EQ(train(first, second).exit_code, 0);
      EXPECT_THAT(settings, ElementsAre(first, second, first));
      EXPECT_LT(learner.distance, 2);
    }
  }
  EXPECT_EQ(refusals, 0U);
  EXPECT_EQ(has_spread_merges, GetParam() > 2);
}

TEST_P(Modes, HeavyCompressionCausesNoRefusal) {
  bits = 0.05;
  EXPECT_EQ(train(kSparse, kSparse).exit_code, 0);
  EXPECT_EQ(refusals, 0U);
}

// A message has one weight in 16, so the base lags by many steps.
TEST_P(Modes, TheSavedModelHasTheUnsentChangesAfterAnySuddenEnd) {
  bits = 0.5;
  for (const std::string end : {"break after a step", "break before a step", "Ctrl+C"}) {
    setup.program.breaks_after = end == "Ctrl+C" ? 0 : 24;
    setup.program.breaks_in_step = end == "break before a step";
    if (end == "Ctrl+C")
      setup.cluster.faults = {
          {.kind = Fault::Kind::Stop, .node = kCoordinator, .at = Time(milliseconds(30'000))}};
    train(kSparse, kSparse);
    const auto replica = paceline::lockstep::from_checkpoint(
        saved, {.tensors = learner.tensors(), .global_batch = kGlobalBatch, .epoch_steps = kSteps});
    EXPECT_GT(std::exchange(learner.distance, 0), 3) << end;
    learner.check(floats(replica.value().model), replica->position);
    EXPECT_LT(learner.distance, 2) << end;  // The timed whole step counts only by its share.
  }
}

TEST_P(Modes, AHugeMergeIsRepeatedAndReachesNoReplica) {
  corrupt_attempts(1);
  EXPECT_EQ(train(kSparse, kSparse).exit_code, 0);
  EXPECT_GT(refusals, 0U);
  EXPECT_LT(learner.distance, 2);
}

TEST_P(Modes, AMergeThatStaysHugeStopsTheRunWithAGoodModel) {
  corrupt_attempts(2);
  const Outcome outcome = train(kSparse, kSparse);
  EXPECT_EQ(outcome.exit_code, to_int(ExitCode::Failed));
  EXPECT_THAT(outcome.why, HasSubstr("refuses a merge"));
  EXPECT_GT(outcome.stats.model.saved, 0U);
  EXPECT_LT(learner.distance, 2);
}

INSTANTIATE_TEST_SUITE_P(Hosts, Modes, ::testing::Values(2U, 3U));

}  // namespace paceline::sim::lockstep::modes_test
