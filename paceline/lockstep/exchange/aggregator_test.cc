#include "paceline/lockstep/exchange/aggregator.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/lockstep/planner/spread.h"
#include "paceline/protocol/validate.h"
#include "tests/fixtures/lockstep/exchange/testing.h"

namespace paceline::lockstep::aggregator_test {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::Pair;

struct Averaging : ::testing::Test {
  // Returns who gets which mean. The bucket has one float.
  std::vector<std::pair<std::uint32_t, float>> send(std::uint32_t worker, protocol::Bucket bucket,
                                                    float value) {
    bucket.format.floats = std::max(bucket.format.floats, 1U);
    const Payload payload = pack({.floats = 1}, {&value, 1}, pool);
    last = payload;
    std::vector<std::pair<std::uint32_t, float>> means;
    for (const core::Output& output :
         role.step({}, core::Received{worker_node({worker}), bucket, payload})) {
      if (const auto* mean = std::get_if<core::Send>(&output))
        means.emplace_back(mean->to.index, floats(mean->payload)[0]);
      has_disconnected = has_disconnected || std::holds_alternative<core::Disconnect>(output);
    }
    return means;
  }

  HeapPool pool;
  Aggregator role{pool};
  std::weak_ptr<const Buffer> last;
  bool has_disconnected = false;
};

// The sanitizers watch the damaged copies.
TEST_F(Averaging, EachOfTwoWorkersGetsJustTheOtherSparseMessage) {
  const BucketFormat format{0, 1 + 3 * sparse::kLanes, 1, Compression::Sparse, 3};
  std::vector<float> values(format.floats, 1);
  const Payload first = pack(format, values, pool, 1);
  const Payload second = pack(format, values, pool, 3);
  protocol::Bucket bucket{.weight = 1, .workers = 2, .format = format};
  role.step({}, core::Received{worker_node({0}), bucket, first});
  bucket.weight = 3;
  const Payload mean =
      std::get<core::Send>(role.step({}, core::Received{worker_node({1}), bucket, second})[1])
          .payload;
  EXPECT_LT(size_of(mean), size_of(first) + sparse::kBlockBytes);
  const Payload whole = pack_summands(summands_of(format, mean, second), pool);
  unpack(format, whole, values);
  EXPECT_NEAR(values[1], 1, 0.01);
  EXPECT_NEAR(values.back(), 0.75, 0.01);
  for (std::size_t at = 0; at < size_of(whole); ++at) {
    const MutablePayload damaged = pool.take(size_of(whole));
    std::ranges::copy(whole->bytes(), damaged->bytes().begin());
    damaged->bytes()[at] ^= std::byte{0x82};
    if (fits(format, damaged)) unpack(format, damaged, values);
    EXPECT_EQ(fits(format, slice(whole, 0, at)), at == size_of(first));
  }
}

// In bfloat16, a partial sum of 64 would swallow each further term.
TEST_F(Averaging, SixteenBitsAreAddedInFloat32AndRoundedOnce) {
  const BucketFormat format{5, 300, 1, Compression::BFloat16};
  const protocol::Bucket bucket{.weight = 1, .workers = 4, .format = format};
  std::vector<float> values(format.floats);
  core::Outputs outputs;
  for (std::uint32_t rank = 0; rank < 4; ++rank) {
    std::ranges::fill(values, rank == 0 ? 256.0F : 0.75F);
    outputs =
        role.step({}, core::Received{worker_node({rank}), bucket, pack(format, values, pool)});
  }
  ASSERT_EQ(outputs.size(), 4U);
  for (const core::Output& output : outputs) {
    unpack(format, std::get<core::Send>(output).payload, values);
    EXPECT_EQ(values.front(), 64.5625F);
    EXPECT_THAT(std::vector(values.begin() + 1, values.end()), ::testing::Each(64.5F));
  }
}

TEST_F(Averaging, AttemptsNeverMixAndLeaveNothingBehind) {
  EXPECT_THAT(send(2, {.weight = 1, .workers = 2}, 100), IsEmpty());
  const auto of_the_dead = last;
  EXPECT_THAT(send(0, {.index = 1, .weight = 1, .workers = 2}, 100), IsEmpty());
  const auto of_the_old_attempt = last;
  EXPECT_THAT(send(0, {.weight = 3, .attempt = 1, .workers = 2}, 4), IsEmpty());
  EXPECT_THAT(send(1, {.weight = 1, .attempt = 1, .workers = 2}, 8),
              ElementsAre(Pair(0, 5), Pair(1, 5)));
  role.step({}, core::PeerDown{worker_node({2}), "killed"});
  EXPECT_TRUE(last.expired() && of_the_old_attempt.expired() && of_the_dead.expired());
  EXPECT_FALSE(has_disconnected);
}

TEST_F(Averaging, ABucketThatIsShorterThanItSaysCostsItsSenderTheLink) {
  EXPECT_THAT(send(0, {.weight = 1, .format = {.floats = 1000}}, 1), IsEmpty());
  EXPECT_TRUE(has_disconnected);
}

// Without weight a bucket has no payload, whose size the link would limit.
TEST_F(Averaging, ABucketThatOnlyTheCoordinatorMayGetCostsItsSenderTheLink) {
  const protocol::Bucket bucket{.workers = 1, .format = {.floats = protocol::kMaxBucketFloats + 1}};
  const core::Outputs outputs = role.step({}, core::Received{worker_node({0}), bucket, nullptr});
  EXPECT_TRUE(std::holds_alternative<core::Disconnect>(outputs.back()));
}

TEST_F(Averaging, ABucketBeyondTheWindowCostsItsSenderTheLink) {
  for (std::uint32_t index = 0; index <= kMaxWindow; ++index) {
    EXPECT_FALSE(has_disconnected);
    send(0, {.index = index, .weight = 1, .workers = 2}, 1);
  }
  EXPECT_TRUE(has_disconnected && last.expired());
}

// The window is what bounds an aggregator's memory.
TEST(Window, AWorkerSendsAQuarterOfItsVectorAndThenWaitsForTheOldestMean) {
  const Spread four{{.slices = {1, 1, 1, 1}, .stripes = 32, .window = 8},
                    {server_node(0), server_node(1), server_node(2), server_node(3)}};
  const Tensor tensors[] = {{.name = "weights", .shape = {1000}}};
  const Layout layout = Layout(tensors).sliced(four.slicing).value();
  core::Outputs outputs;
  core::Outbox out;
  out.begin({}, outputs);
  AggregatorLinks links(out);
  links.keep({four.owners.begin(), four.owners.end()});
  for (const NodeId owner : four.owners) links.on_up(owner);
  outputs.clear();
  HeapPool pool;
  Encoder encoder({.slicing = four.slicing, .route = {0, 4, four.owners}}, layout, {.steps = 1},
                  links, pool);
  std::vector<float> vector(layout.size());
  encoder.pack(Gradient(vector), 0, 1);
  encoder.ready(out);
  EXPECT_EQ(std::exchange(outputs, {}).size(),
            1 + layout.buckets() / 4);  // The first is the Offer.
  encoder.note({.index = layout.buckets() - 2}, out);
  EXPECT_THAT(outputs, IsEmpty());
  encoder.note({.index = layout.buckets() - 1}, out);
  EXPECT_EQ(outputs.size(), 2U);
}

}  // namespace paceline::lockstep::aggregator_test
