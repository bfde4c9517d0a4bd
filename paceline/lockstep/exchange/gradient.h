#pragma once

#include <map>
#include <span>
#include <vector>

#include "paceline/lockstep/exchange/packing.h"
#include "paceline/processing/tensor_list.h"

namespace paceline::lockstep {

using processing::TensorView;

// The types of a script's gradients, by the offset at which each type begins. The first is float32.
using Precisions = std::map<std::size_t, Precision>;

// A script's gradient in one exchange, and then its mean. It lies in the vector, except for the
// tensors that the script lends. One pass converts and scales those into the buckets, and takes
// their norm. Another pass copies their means straight from the buckets.
//
// Invariant: only an exchange in float32 has lent tensors.
class Gradient {
 public:
  explicit Gradient(std::span<float> vector = {}, Precisions types = {},
                    processing::Processor& processor = processing::serial_processor())
      : vector_(vector), types_(std::move(types)), processor_(&processor) {}

  // Takes the tensors times `factor`. It lends those from `first_lent` on, which must live until
  // their buckets are packed, and copies the others. All calls lend with the same factor.
  void load(std::span<const TensorView> tensors, float factor, std::size_t first_lent);

  struct Packed {
    Payload payload;
    double squares = 0;  // Of the floats behind the lossless ones.
  };
  Packed pack(const BucketFormat& format, BufferPool& pool) const;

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
  Precisions types_;
  processing::Processor* processor_;
  float lent_factor_ = 1;
  // Both by their offsets.
  std::map<std::size_t, TensorView> lent_;
  std::map<std::size_t, Payload> means_;
};

}  // namespace paceline::lockstep
