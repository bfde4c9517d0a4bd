#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/lockstep/exchange/gradient.h"

// An exchange averages one float32 vector over the workers of a round (ADR 15):
//
//   worker: Encoder --Bucket--> owner of the bucket: Averager --Mean--> every worker
//   worker --Offer, Gathered--> coordinator: AllReduce --Commit or Reroute--> every worker
//
// The vector is sent in buckets. So the first means come back while later buckets still go up, and
// while the backward pass still computes them. The owners are aggregators on many hosts. In a small
// run the coordinator owns all buckets. It then sees the exchange, and needs no Offer or Gathered.
namespace paceline::lockstep {

// The vector begins with a header, which belongs to the script: one float for each tensor, and one
// more. The flat model follows. Bucket i belongs to slice i % slices() of stripe i / slices().
class Layout {
 public:
  Layout() = default;
  explicit Layout(std::span<const Tensor> tensors);
  // Returns this vector in the buckets of a round, or null if a bucket would be empty or too large.
  std::optional<Layout> sliced(const protocol::Slicing& slicing) const;

  std::size_t header() const { return header_; }
  std::size_t size() const { return size_; }  // floats, with the header
  std::uint32_t slices() const { return static_cast<std::uint32_t>(cuts_.size() - 1); }
  std::uint32_t buckets() const { return stripes_ * slices(); }
  protocol::Range bucket(std::uint32_t index) const;
  BucketFormat format(std::uint32_t bucket, Compression compression = Compression::Float32) const;
  std::size_t lossless() const { return trained_; }  // floats of the header and the buffers
  sparse::Shape shape(double bits = 0) const { return sparse::Shape::of(size_ - trained_, bits); }

 private:
  std::size_t header_ = 0;
  std::size_t size_ = 0;
  std::size_t trained_ = 0;  // Offset of the first trained tensor.
  std::uint32_t stripes_ = 1;
  std::vector<std::uint32_t> cuts_{0, 1};  // Prefix sums of the slices.
};

inline bool is_spread(const protocol::Route& route) { return !route.owners.empty(); }
inline NodeId owner_of(const protocol::Route& route, std::uint32_t bucket) {
  return is_spread(route) ? route.owners[bucket % route.owners.size()] : kCoordinator;
}

// Keeps a worker's links to aggregators. A link that breaks is not dialled again by itself.
class AggregatorLinks {
 public:
  explicit AggregatorLinks(core::Outbox& out) : out_(out) {}

  void keep(const std::set<NodeId>& owners);  // Dials `owners`, and closes all other links.
  void on_up(NodeId node);
  void close(NodeId node);
  bool is_up(NodeId owner) const;
  std::vector<NodeId> overdue() const;  // Links that should be up by now.

 private:
  struct Dial {
    Time since{};
    bool is_up = false;
  };

  core::Outbox& out_;
  std::map<NodeId, Dial> dials_;
};

// Sends a worker's vector in one exchange, from its last bucket to its first one. It keeps the
// buckets, because a new attempt needs them again. So their owners need not keep them.
//
// Invariant: at most a window of buckets is sent and has no mean yet.
class Encoder {
 public:
  // `layout` is sliced for the round. `first` has the fields that the round does not give. The last
  // two must outlive the encoder.
  Encoder(const protocol::Assign& round, Layout layout, protocol::Bucket first,
          const AggregatorLinks& links, BufferPool& pool);

  // The floats from `offset` on are final. The offset falls from call to call, and 0 completes the
  // vector. `weight` is the same in all calls. Returns the squared norm of the new buckets.
  double pack(const Gradient& gradient, std::size_t offset, double weight);
  void ready(core::Outbox& out);  // Sends what is packed.
  void ready(std::vector<Payload> buckets,
             core::Outbox& out);  // They are packed, and the head is whole.
  void send(core::Outbox& out);   // Call it when a link has come up.
  void reroute(const protocol::Route& route, core::Outbox& out);
  bool awaits(const protocol::Mean& mean) const;
  void measure(const protocol::Mean& mean, const Payload& payload);  // for Gathered::largest_mean
  void note(const protocol::Mean& mean, core::Outbox& out);          // It must await this mean.

  const Payload& bucket(std::uint32_t index) const { return buckets_[index]; }
  // Offset from which the vector has the means of the latest attempt.
  std::size_t arrived() const;
  // Puts the packed buckets in the place of the gradient's mean.
  void withdraw_mean(Gradient& gradient) const;

  // The header that is sent with each bucket. The caller sets its `norm`, `flags` and
  // `forbids_abort` before the last ready().
  protocol::Bucket head;

 private:
  Layout layout_;
  protocol::Route route_;
  std::uint32_t window_;  // buckets
  Encoding encoding_;
  const AggregatorLinks& links_;
  BufferPool& pool_;
  std::vector<Payload> buckets_;
  std::vector<bool> has_mean_;
  float largest_mean_ = 0;
  bool has_offered_ = false;
  // Lowest indices of the buckets that are packed, that are sent, and that have their means.
  std::uint32_t packed_;
  std::uint32_t sent_;
  std::uint32_t gathered_;
};

}  // namespace paceline::lockstep
