#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/protocol/messages.h"

// A backward pass completes a gradient from its end, and the link would be idle meanwhile. So a
// payload may be sent ahead of its message, in buckets from its end to its beginning. The message
// follows the last bucket, and the receiver delivers both as if they had come together.
//
// This state belongs to one connection. A new connection sends the whole payload again, so the
// roles need no recovery for buckets.
namespace paceline::net {

class BucketSender {
 public:
  using Buckets = std::vector<std::pair<protocol::PushBucket, Payload>>;

  // The payload is final from byte `offset` on. Returns the buckets that can leave now. A higher
  // offset than before withdraws the earlier buckets.
  Buckets advance(const Payload& payload, std::size_t offset);
  // Returns the remaining buckets, or none if the payload must be sent with its message.
  Buckets finish(const Payload& payload);

 private:
  Buckets down_to(std::size_t offset);

  Payload payload_;
  std::size_t unsent_ = 0;  // bytes
};

class BucketReceiver {
 public:
  Status add(const protocol::PushBucket& bucket, const Payload& bytes, std::uint64_t max_bytes,
             BufferPool& pool);
  Payload take();  // Returns null unless a payload is complete.
  // The time in which the payload's buckets have arrived, without the pauses between them.
  void add_arrival(Duration time) { arrival_ += time; }
  Duration arrival() const { return arrival_; }

 private:
  MutablePayload payload_;
  Duration arrival_{};
  std::size_t missing_ = 0;  // bytes
};

}  // namespace paceline::net
