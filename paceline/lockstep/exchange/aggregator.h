#pragma once

#include <cstdint>
#include <map>
#include <tuple>

#include "paceline/core/outbox.h"
#include "paceline/lockstep/exchange/packing.h"
#include "paceline/processing/processor.h"

namespace paceline::lockstep {

// Maximum number of buckets that a worker has under way to one aggregator. That bounds the
// aggregator's memory, although it never learns the model's size.
inline constexpr std::size_t kMaxWindow = 32;

// Averages buckets (exchange.h). When all workers of an attempt have sent a bucket, it sends them
// the mean and forgets the bucket. It needs no orders, because each bucket describes itself. Two
// sparse messages are their own mean, so each of two workers just gets the other one.
//
// Invariants:
//   (1) a mean has the buckets of one attempt, summed in the order of the ranks;
//   (2) it keeps a worker's buckets only for the last attempt that the worker has sent.
class Averager {
 public:
  Averager(core::Outbox& out, BufferPool& pool, processing::Processor& processor)
      : out_(out), pool_(pool), processor_(processor) {}

  enum class Taken : std::uint8_t { Kept, Averaged, Broken };  // Broken: the bucket does not fit.
  // With Averaged, `sent` gets the mean.
  Taken take(WorkerId worker, const protocol::Bucket& bucket, const Payload& payload,
             Payload* sent = nullptr);
  void forget(WorkerId worker);
  std::size_t kept(WorkerId worker) { return senders_[worker].kept; }  // buckets

 private:
  using Attempt = std::tuple<protocol::ExchangeId, std::uint32_t>;
  // The key includes the number of workers and the format. So buckets that disagree about these are
  // never added to each other.
  using Key = std::tuple<Attempt, std::uint32_t, std::uint32_t, BucketFormat>;
  struct Term {
    double weight = 0;
    Payload values;
  };
  using Terms = std::map<WorkerId, Term>;
  struct Sender {
    Attempt attempt;
    std::size_t kept = 0;  // buckets
  };

  static std::vector<Summand> forwarded(const Terms& terms, const BucketFormat& format);
  Payload average(const Terms& terms, const BucketFormat& format);
  // `total` is the sum of the weights.
  Payload sparse_mean(std::span<const Term> terms, double total, const BucketFormat& format);
  Payload dense_mean(std::span<const Term> terms, double total, const BucketFormat& format);

  core::Outbox& out_;
  BufferPool& pool_;
  processing::Processor& processor_;
  std::map<Key, Terms> open_;
  std::map<WorkerId, Sender> senders_;
  ErrorFeedback feedback_;
};

// This role runs an Averager on one host, as server_node(i). Workers dial it, and it dials nobody.
// Only a rounding error outlives an exchange, so it may start and end at any time. It ends only on
// StopRequested.
class Aggregator {
 public:
  explicit Aggregator(BufferPool& pool,
                      processing::Processor& processor = processing::serial_processor())
      : averager_(out_, pool, processor) {}
  Aggregator(const Aggregator&) = delete;  // Its parts refer to each other.

  core::Outputs step(Time now, const core::Input& input);

 private:
  core::Outbox out_;
  Averager averager_;
};

}  // namespace paceline::lockstep
