#include "paceline/net/buckets.h"

#include <algorithm>
#include <cstring>
#include <new>

namespace paceline::net {
namespace {

constexpr std::size_t kBucketBytes = 512U << 10U;  // The receiver copies a bucket from its cache.

}  // namespace

BucketSender::Buckets BucketSender::advance(const Payload& payload, std::size_t offset) {
  if (payload != payload_ || offset > unsent_) unsent_ = size_of(payload_ = payload);
  return down_to(std::max<std::size_t>(offset, 1));  // The last bucket waits for the message.
}

BucketSender::Buckets BucketSender::finish(const Payload& payload) {
  if (payload != payload_) return {};
  Buckets rest = unsent_ < size_of(payload_) ? down_to(0) : Buckets();
  payload_ = nullptr;
  return rest;
}

BucketSender::Buckets BucketSender::down_to(std::size_t offset) {
  Buckets buckets;
  while (unsent_ > 0 && unsent_ - std::min(unsent_, kBucketBytes) >= offset) {
    const std::size_t size = std::min(unsent_, kBucketBytes);
    unsent_ -= size;
    buckets.push_back({{unsent_, size_of(payload_)}, slice(payload_, unsent_, size)});
  }
  return buckets;
}

Status BucketReceiver::add(const protocol::PushBucket& bucket, const Payload& bytes,
                           std::uint64_t max_bytes, BufferPool& pool) {
  if (!bytes || bucket.total > max_bytes || bucket.offset > bucket.total)
    return fail(Code::Corruption, "a bucket of the wrong size");
  const std::uint64_t end = bucket.offset + size_of(bytes);
  if (end == bucket.total) {
    arrival_ = {};
    try {
      payload_ = pool.take(bucket.total);
    } catch (const std::bad_alloc&) {
      return fail(Code::Refused, "a payload for which this process has no memory");
    }
  } else if (end != missing_) {
    return fail(Code::Corruption, "a bucket out of order");
  }
  missing_ = bucket.offset;
  std::memcpy(payload_->bytes().data() + missing_, bytes->bytes().data(), size_of(bytes));
  return {};
}

Payload BucketReceiver::take() {
  return missing_ == 0 ? std::exchange(payload_, nullptr) : nullptr;
}

}  // namespace paceline::net
