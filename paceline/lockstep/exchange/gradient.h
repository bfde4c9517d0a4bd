#pragma once

#include <map>
#include <span>
#include <utility>
#include <vector>

#include "paceline/lockstep/exchange/packing.h"

namespace paceline::lockstep {

// A script's gradient in one exchange, and then its mean. It lies in the vector, except for the
// tensors that the script lends. One pass converts and scales those into the buckets, and takes
// their norm. Another pass copies their means straight from the buckets.
//
// Invariant: a mean has the same bits in the vector as in a lent tensor, so a replay gives them
// too.
class Gradient {
 public:
  explicit Gradient(std::span<float> vector = {},
                    processing::Processor& processor = processing::serial_processor())
      : vector_(vector), processor_(&processor) {}

  // Takes the tensors times `factor`. It lends those from `first_lent` on, which must live until
  // their buckets are packed, and copies the others. All calls lend with the same factor.
  void load(std::span<const TensorView> tensors, float factor, std::size_t first_lent);

  struct Packed {
    Payload payload;
    double squares = 0;  // Of the floats behind the lossless ones.
  };
  Packed pack(const BucketFormat& format, BufferPool& pool) const;  // All formats are dense.

  void take_mean(const BucketFormat& format, const Payload& mean);  // The mean must fit.
  // Writes the mean times `factor` to the tensors. All their buckets must have a mean.
  void store(std::span<const TensorView> tensors, float factor) const;

 private:
  struct Runs {
    std::vector<TensorView> lent;
    std::vector<TensorView> in_vector;  // The lossless floats have a run of their own.
  };
  Runs runs_of(const BucketFormat& format) const;

  std::span<float> vector_;
  processing::Processor* processor_;
  float lent_factor_ = 1;
  // Both by their offsets.
  std::map<std::size_t, TensorView> lent_;
  std::map<std::size_t, std::pair<BucketFormat, Payload>> means_;
};

}  // namespace paceline::lockstep
