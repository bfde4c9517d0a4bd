#pragma once

#include <map>
#include <span>
#include <vector>

#include "paceline/lockstep/exchange/packing.h"

namespace paceline::lockstep {

// The types of a script's gradients, by the offset at which each type begins. The first is float32.
using Precisions = std::map<std::size_t, Precision>;

// A script's gradient in one exchange, and then its mean. It lies in the vector, except for the
// tensors that the script lends. Those go straight into the buckets, and the script fetches their
// means straight from the buckets. So they are copied once in each direction.
//
// Invariants: (1) nothing writes to a lent tensor, so the script can send it again; (2) only an
// exchange in float32 has lent tensors.
class Gradient {
 public:
  explicit Gradient(std::span<float> vector = {}, Precisions types = {})
      : vector_(vector), types_(std::move(types)) {}

  std::span<const float> vector() const { return vector_; }
  // The tensor must live until its buckets are packed.
  void lend(std::size_t offset, std::span<const float> tensor) { lent_[offset] = tensor; }
  double squares(std::size_t begin, std::size_t end) const;
  Payload pack(const BucketFormat& format, BufferPool& pool) const;

  void take_mean(const BucketFormat& format, const Payload& mean);    // The mean must fit.
  void read_mean(std::size_t offset, std::span<float> tensor) const;  // of a lent tensor

 private:
  struct Run {
    std::size_t offset;
    std::span<const float> values;
    bool is_lent;
  };
  std::vector<Run> runs(std::size_t begin, std::size_t end) const;

  std::span<float> vector_;
  Precisions types_;
  // Both by their offsets.
  std::map<std::size_t, std::span<const float>> lent_;
  std::map<std::size_t, Payload> means_;
};

}  // namespace paceline::lockstep
