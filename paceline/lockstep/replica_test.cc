#include "paceline/lockstep/replica.h"

#include <bitset>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::lockstep {
namespace {

TEST(Ranges, AgreeWithABitset) {
  Rng rng(1);
  Ranges set;
  std::bitset<64> bits;
  for (int i = 0; i < 2000; ++i) {
    const protocol::Range range{rng.below(56), rng.below(8)};
    const bool adds = rng.chance(1, 2);
    adds ? add(set, range) : remove(set, range);
    for (std::uint64_t p = 0; p < range.count; ++p) bits[range.begin + p] = adds;
    Ranges runs;  // Each run of set bits is one range.
    for (std::uint64_t p = 0; p < bits.size(); ++p) {
      if (bits[p] && (p == 0 || !bits[p - 1])) runs.push_back({p, 0});
      if (bits[p]) ++runs.back().count;
    }
    ASSERT_EQ(set, runs);
    ASSERT_EQ(count_of(gaps(set, bits.size())), bits.size() - bits.count());
  }
}

TEST(Replica, ACheckpointKeepsTheBacklogAndRefusesAnotherBatch) {
  protocol::Enroll script{
      .tensors = {{.name = "w", .shape = {2}}}, .global_batch = 8, .epoch_steps = 5};
  const MutablePayload model = HeapPool().take(2 * sizeof(float));
  floats(model)[0] = floats(model)[1] = 7;
  const Replica saved{{.step = 6, .epoch = 1, .trained = {{0, 35}, {38, 10}}, .is_exact = false},
                      model};
  const core::Checkpoint checkpoint = to_checkpoint(saved, script, 1);
  const Replica loaded = from_checkpoint(checkpoint, script).value();
  EXPECT_EQ(loaded.position.trained, saved.position.trained);
  EXPECT_EQ(loaded.position.epoch, 1U);
  EXPECT_FALSE(loaded.position.is_exact);
  EXPECT_EQ(floats(loaded.model)[1], 7);
  script.epoch_steps = 6;
  EXPECT_EQ(from_checkpoint(checkpoint, script).error().what,
            "an epoch of the script has 6 steps, and one of the checkpoint had 5");
  script.epoch_steps = 5;
  script.global_batch = 16;
  EXPECT_FALSE(from_checkpoint(checkpoint, script));
}

}  // namespace
}  // namespace paceline::lockstep
