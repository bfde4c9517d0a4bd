#include "paceline/runtime/checkpoint_transfer.h"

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
  static constexpr std::uint64_t kFloats = 1'500'000;  // The model needs two pieces.

  ~CheckpointTransferTest() override { std::filesystem::remove_all(root_); }

  store::RunFolder join(const char* machine, const char* run = "the run") const {
    store::RunSpec config;
    config.run.dir = root_ / machine;
    config.train.samples = 1;
    return store::make_run_folder(config, {}, run).value();
  }
  static void write(const store::RunFolder& folder, std::uint64_t samples) {
    const MutablePayload values = HeapPool().take(kFloats * sizeof(float));
    std::ranges::fill(floats(values), 1.5F);
    const core::Checkpoint checkpoint{.shards = {{kFloats, values}},
                                      .tensors = {{.name = "w", .shape = {kFloats}}},
                                      .dataset_size = 10,
                                      .version = samples,
                                      .samples = samples,
                                      .settled = {{0, samples}}};
    ASSERT_TRUE(store::write_checkpoint(folder.checkpoints(), {.checkpoint = checkpoint}, "steps"));
  }

  const std::filesystem::path root_ = cat(::testing::TempDir(), "transfer-", getpid());
  const store::RunFolder leader_ = join("leader");
  const store::RunFolder earlier_ = join("other");
  const store::RunFolder other_ = join("other");
};

TEST_F(CheckpointTransferTest, CopiesTheNewestCheckpointOfThisRun) {
  write(earlier_, 120);
  write(earlier_, 133);
  write(join("other", "another run"), 500);
  const auto ask = [&](const AskCheckpoint& piece) {
    return answer_with_checkpoint(other_, piece);
  };
  EXPECT_EQ(fetch_checkpoint(leader_, ask).value(), 133U);
  const auto copy = store::read_newest_checkpoint(leader_.checkpoints(), {}).value();
  EXPECT_EQ(copy->shards.front().parameters().back(), 1.5F);
}

TEST_F(CheckpointTransferTest, KeepsNothingOfADamagedCheckpoint) {
  write(earlier_, 133);
  const auto ask = [&](const AskCheckpoint& piece) {
    std::string answer = answer_with_checkpoint(other_, piece);
    if (piece.offset > 0) ++answer.back();
    return answer;
  };
  EXPECT_EQ(fetch_checkpoint(leader_, ask).error().code, Code::Corruption);
  EXPECT_TRUE(std::filesystem::is_empty(leader_.checkpoints()));
}

TEST_F(CheckpointTransferTest, SaysWhetherAnotherTryMayHelp) {
  const auto is_off = [](const AskCheckpoint&) -> Result<std::string> {
    return fail(Code::NotFound, "nobody listens");
  };
  EXPECT_EQ(fetch_checkpoint(leader_, is_off).error().code, Code::Unavailable);
  const auto ask = [&](const AskCheckpoint& piece) {
    return answer_with_checkpoint(other_, piece);
  };
  EXPECT_EQ(fetch_checkpoint(leader_, ask).error().code, Code::Refused);
}

}  // namespace paceline::runtime::checkpoint_transfer_test
