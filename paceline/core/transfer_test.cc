#include "paceline/core/transfer.h"

#include <cstring>
#include <utility>

#include <gtest/gtest.h>

namespace paceline::core::transfer_test {
namespace {

class Transfer : public ::testing::Test {
 protected:
  Transfer() { out_.begin({}, outputs_); }

  Payload filled(std::size_t size, std::size_t first = 0) {
    const MutablePayload payload = pool_.take(size);
    const std::span<std::byte> bytes = payload->bytes();
    std::memset(bytes.data(), 0, size);
    for (std::size_t i = 0; i < size; i += 997) bytes[i] = static_cast<std::byte>(first + i);
    return payload;
  }

  HeapPool pool_;
  Outputs outputs_;
  Outbox out_;
};

TEST_F(Transfer, APayloadArrivesWholeAndOneWindowTravelsAtMost) {
  const Payload first = filled(kWindowBytes + 5);
  const Payload second = filled(kWindowBytes + kChunkBytes / 2, 7);
  Sender sender(kCoordinator, 3, {first, nullptr, second}, 2 * kWindowBytes, out_);
  Receiver receiver(kCoordinator, 3, size_of(first) + size_of(second), pool_);
  while (!outputs_.empty()) {
    std::uint64_t under_way = 0;
    for (const Output& output : std::exchange(outputs_, {})) {
      const Send& send = std::get<Send>(output);
      under_way += size_of(send.payload);
      if (const auto* chunk = std::get_if<protocol::Chunk>(&send.message)) {
        EXPECT_EQ(receiver.payload(), nullptr);
        ASSERT_TRUE(receiver.take(*chunk, send.payload, out_));
      } else {
        sender.take(std::get<protocol::ChunksTaken>(send.message), out_);
      }
    }
    EXPECT_LE(under_way, kWindowBytes);
  }
  ASSERT_TRUE(sender.is_done() && receiver.is_done());
  const auto bytes = receiver.payload()->bytes();
  EXPECT_EQ(std::memcmp(bytes.data(), first->bytes().data(), size_of(first)), 0);
  EXPECT_EQ(std::memcmp(&bytes[size_of(first)], second->bytes().data(), size_of(second)), 0);
}

TEST_F(Transfer, AReceiverRefusesChunksThatDoNotFit) {
  Receiver receiver(kCoordinator, 1, kChunkBytes + 10, pool_);
  EXPECT_FALSE(receiver.take({1, 4}, filled(4), out_)) << "a gap";
  EXPECT_FALSE(receiver.take({1, 0}, nullptr, out_));
  EXPECT_FALSE(receiver.take({1, 0}, filled(kChunkBytes + 1), out_));
  EXPECT_TRUE(receiver.take({2, 4}, filled(4), out_)) << "it belongs to an older transfer";
  EXPECT_TRUE(receiver.take({1, 0}, filled(kChunkBytes), out_));
  EXPECT_FALSE(receiver.take({1, 0}, filled(10), out_)) << "a repetition";
  EXPECT_FALSE(receiver.take({1, kChunkBytes}, filled(11), out_));
  EXPECT_TRUE(receiver.take({1, kChunkBytes}, filled(10), out_));
  EXPECT_FALSE(receiver.take({1, kChunkBytes + 10}, filled(1), out_)) << "after the end";
}

TEST_F(Transfer, ASenderBelievesNoMoreThanItHasSentAndStopsIfDeclined) {
  Sender sender(kCoordinator, 1, {filled(4 * kWindowBytes)}, kWindowBytes, out_);
  outputs_.clear();
  sender.take({1, 3 * kWindowBytes}, out_);
  ASSERT_EQ(outputs_.size(), kWindowBytes / kChunkBytes);
  outputs_.clear();
  decline_transfer(kCoordinator, 1, out_);
  const auto declined = std::get<protocol::ChunksTaken>(std::get<Send>(outputs_[0]).message);
  sender.take(declined, out_);
  EXPECT_TRUE(sender.is_done());
  EXPECT_EQ(outputs_.size(), 1U);
}

}  // namespace
}  // namespace paceline::core::transfer_test
