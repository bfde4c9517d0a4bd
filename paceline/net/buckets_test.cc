#include "paceline/net/buckets.h"

#include <algorithm>
#include <numeric>

#include <gtest/gtest.h>

namespace paceline::net {
namespace buckets_test {

constexpr std::size_t kSize = 3'000'000;

class BucketsTest : public ::testing::Test {
 protected:
  std::size_t deliver(const BucketSender::Buckets& buckets) {
    std::size_t bytes = 0;
    for (const auto& [bucket, payload] : buckets) {
      EXPECT_TRUE(receiver_.add(bucket, payload, kSize, pool_));
      bytes += size_of(payload);
    }
    return bytes;
  }

  HeapPool pool_;
  MutablePayload payload_ = pool_.take(kSize);
  BucketSender sender_;
  BucketReceiver receiver_;
};

TEST_F(BucketsTest, OnlyFinalBytesLeaveAndWithdrawnOnesTravelAgain) {
  std::ranges::fill(floats(payload_), -1.0F);
  EXPECT_EQ(deliver(sender_.advance(payload_, kSize / 2)), 1U << 20U);
  EXPECT_EQ(deliver(sender_.advance(payload_, kSize)), 0U);
  std::iota(floats(payload_).begin(), floats(payload_).end(), 0.0F);
  const std::size_t early = deliver(sender_.advance(payload_, 0));
  EXPECT_EQ(receiver_.take(), nullptr);
  EXPECT_EQ(early + deliver(sender_.finish(payload_)), kSize);
  EXPECT_TRUE(std::ranges::equal(floats(receiver_.take()), floats(payload_)));
  EXPECT_TRUE(sender_.finish(payload_).empty()) << "a repetition travels whole";
}

TEST_F(BucketsTest, APeerCannotWriteOutsideThePayloadOrLeaveAGap) {
  const Payload ten = slice(payload_, 0, 10);
  EXPECT_FALSE(receiver_.add({0, 100}, ten, kSize, pool_));
  EXPECT_FALSE(receiver_.add({kSize, kSize + 10}, ten, kSize, pool_));
  EXPECT_FALSE(receiver_.add({~std::uint64_t{4}, 5}, ten, kSize, pool_));
  ASSERT_TRUE(receiver_.add({90, 100}, ten, kSize, pool_));
  EXPECT_FALSE(receiver_.add({95, 100}, ten, kSize, pool_));
  EXPECT_FALSE(receiver_.add({0, 100}, ten, kSize, pool_));
}

}  // namespace buckets_test
}  // namespace paceline::net
