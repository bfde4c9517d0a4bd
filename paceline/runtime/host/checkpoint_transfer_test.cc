#include "paceline/runtime/host/checkpoint_transfer.h"

#include <algorithm>
#include <filesystem>

#include <gtest/gtest.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime::checkpoint_transfer_test {

// The other machine has rebooted, so its checkpoint lies in an earlier folder of the run.
class CheckpointTransferTest : public ::testing::Test {
 protected:
  static constexpr std::uint64_t kFloats = 1'500'000;  // The model needs several pieces.

  ~CheckpointTransferTest() override { std::filesystem::remove_all(root_); }

  store::RunFolder join(const char* machine, const char* run = "the run") const {
    store::RunSpec config;
    config.run.dir = root_ / machine;
    config.train.samples = 1;
    return store::make_run_folder(config, {}, run).value();
  }
  static void write(const store::RunFolder& folder, std::uint64_t samples, std::uint64_t lag = 0) {
    const MutablePayload values = HeapPool().take(kFloats * sizeof(float));
    std::ranges::fill(floats(values), 1.5F);
    const core::Checkpoint checkpoint{.shards = {{kFloats, values}},
                                      .tensors = {{.name = "w", .shape = {kFloats}}},
                                      .dataset_size = 10,
                                      .version = samples,
                                      .samples = samples,
                                      .settled = {{0, samples}},
                                      .optimizer_lag = lag};
    ASSERT_TRUE(store::write_checkpoint(folder.checkpoints(), {.checkpoint = checkpoint}, "steps"));
  }

  const std::filesystem::path root_ = cat(::testing::TempDir(), "transfer-", getpid());
  const store::RunFolder leader_ = join("leader");
  const store::RunFolder earlier_ = join("other");
  const store::RunFolder other_ = join("other");
  const CheckpointPlaces places_{leader_, root_};
  CheckpointSender sender_{{other_}};
  CheckpointReceiver receiver_{places_, 2};
  std::function<void(std::string&)> on_piece_ = [](std::string&) {};
  Duration busy_{};
  Duration idle_{};
  // The link carries a byte in a microsecond.
  CheckpointLink link_{.ask =
                           [this](const AskCheckpoint& piece) {
                             const auto parsed = parse_request(to_text(piece)).value();
                             std::string answer =
                                 sender_.answer(1, std::get<AskCheckpoint>(parsed));
                             busy_ += std::chrono::microseconds(answer.size());
                             on_piece_(answer);
                             return answer;
                           },
                       .now = [this] { return busy_ + idle_; },
                       .sleep = [this](Duration time) { idle_ += time; }};

  Result<core::SavedProgress> fetch(core::ModelPart part = core::ModelPart::Weights) {
    return receiver_.fetch({.part = part, .is_urgent = true}, {}, link_);
  }
};

TEST_F(CheckpointTransferTest, CopiesTheNewestWeightsAndTheNewestOptimizerStateOfThisRun) {
  write(earlier_, 120);
  write(earlier_, 133);
  write(other_, 140, 140);
  write(join("other", "another run"), 500);
  EXPECT_EQ(fetch().value(), (core::SavedProgress{140, 0}));
  EXPECT_EQ(fetch(core::ModelPart::Optimizer).value(), (core::SavedProgress{133, 133}));
  const auto copy = store::read_newest_checkpoint(leader_.checkpoints(), {}).value();
  EXPECT_EQ(copy->saved_progress(), (core::SavedProgress{140, 133}));
  EXPECT_EQ(copy->shards.front().parameters().back(), 1.5F);
  EXPECT_EQ(idle_, Duration{});
}

TEST_F(CheckpointTransferTest, ABackgroundCopySparesTheLinkAndOutlastsItsOriginal) {
  write(earlier_, 133);
  on_piece_ = [&](const std::string& piece) {
    EXPECT_LT(piece.size(), 1'000'000U);
    std::filesystem::remove_all(earlier_.checkpoints());
  };
  EXPECT_EQ(receiver_.fetch({}, {133, 133}, link_).value().optimizer, 133U);
  EXPECT_NEAR(to_seconds(busy_) / to_seconds(busy_ + idle_), 0.1, 0.001);
}

TEST_F(CheckpointTransferTest, ALeaderNeedsNoDiskForIt) {
  write(earlier_, 133);
  const auto break_disk = [&] {
    std::ofstream(leader_.path / "incoming-checkpoint") << "no folder";
  };
  break_disk();
  EXPECT_EQ(receiver_.fetch({}, {133, 133}, link_).error().code, Code::Refused);
  break_disk();
  EXPECT_EQ(fetch().value().weights, 133U);
  EXPECT_TRUE(std::filesystem::is_empty(leader_.checkpoints()));
  EXPECT_EQ(store::read_newest_checkpoint(places_.folders(), {}).value()->samples, 133U);
}

TEST_F(CheckpointTransferTest, KeepsNothingOfADamagedCheckpoint) {
  write(earlier_, 133);
  on_piece_ = [](std::string& piece) {
    if (piece.size() > 1'000'000) ++piece.back();
  };
  EXPECT_EQ(fetch().error().code, Code::Corruption);
  EXPECT_TRUE(std::filesystem::is_empty(leader_.checkpoints()));
}

TEST_F(CheckpointTransferTest, ABestModelReplacesOnlyAWorseOneAndOnlyIfItIsWhole) {
  const auto write_best = [](const store::RunFolder& folder, double loss) {
    const MutablePayload values = HeapPool().take(sizeof(float));
    floats(values)[0] = 1;
    const core::Checkpoint model{.shards = {{1, values}},
                                 .tensors = {{.name = "w", .shape = {1}}},
                                 .dataset_size = 10,
                                 .evaluation = core::EvaluationStats{.loss = loss}};
    ASSERT_TRUE(store::write_weights(folder.best_model(), model, "samples"));
  };
  const auto fetch_best = [&] {
    return receiver_.fetch({.part = core::ModelPart::BestModel}, {.best_loss = 0}, link_);
  };
  write_best(leader_, 0.5);
  write_best(other_, 0.7);
  EXPECT_EQ(fetch_best().value().best_loss, 0.5);
  write_best(earlier_, 0.3);
  on_piece_ = [](std::string& piece) { ++piece.back(); };
  EXPECT_EQ(fetch_best().error().code, Code::Corruption);
  on_piece_ = [](std::string&) {};
  EXPECT_EQ(fetch_best().value().best_loss, 0.3);
  EXPECT_EQ(store::read_weights(leader_.best_model()).value()->evaluation->loss, 0.3);
}

TEST_F(CheckpointTransferTest, SaysWhetherAnotherTryMayHelp) {
  EXPECT_EQ(fetch().error().code, Code::NotFound);
  link_.ask = [](const AskCheckpoint&) { return fail(Code::NotFound, "nobody listens"); };
  EXPECT_EQ(fetch().error().code, Code::Unavailable);
}

}  // namespace paceline::runtime::checkpoint_transfer_test
