#pragma once

#include <atomic>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/core/sample_order.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server::coded {

// The base of each code's encoder. It computes one gradient for each of the worker's partitions of
// a superstep. A partition has `batch` samples. At the end of a run the last partitions have fewer,
// or none.
//
// With partitioned data, a partition of the superstep has its samples from that partition of the
// data. It then has `batch` samples on average.
class PartitionEncoder : public GradientEncoder {
 public:
  // The processor holds the gradients, and outlives this object.
  PartitionEncoder(const EncoderOptions& options, const coding::GradientCode& code,
                   processing::Processor& processor = processing::serial_processor());

  // Counts this worker's partitions that have samples.
  std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const override;

 protected:
  // Computes the gradients, and returns all of the result but its parts. Other workers encode the
  // same partitions, so a gradient that fails is an error for the whole run.
  core::GradientComputed compute_partitions(Trainer& trainer, const core::Compute& compute,
                                            const std::atomic<bool>& cancelled);
  // Returns one shard of each gradient. The span is empty for a partition without samples.
  std::vector<std::span<const float>> of_shard(std::size_t shard) const;
  // Returns the code's weights, each times its partition's share of a full partition.
  std::span<const double> weights() const { return weights_; }
  std::uint32_t components() const { return components_; }
  // Writes one shard of the gradients' weighted sum. The code has one component.
  void sum_into(std::size_t shard, std::span<float> sum) const;
  // Frees the gradients.
  void forget() { gradients_.clear(); }

  BufferPool& pool_;
  processing::Processor& processor_;

 private:
  std::uint64_t samples_of(std::size_t held, protocol::Range step, std::uint64_t batch) const;
  BatchRequest request_for(std::size_t held, const core::Compute& compute,
                           const std::atomic<bool>& cancelled) const;
  void fold_into(std::size_t held);

  std::vector<protocol::Shard> shards_;
  std::uint32_t components_;
  std::vector<std::uint32_t> partitions_;  // This worker's partitions, in ascending order.
  std::vector<double> encoding_;
  std::vector<double> weights_;
  std::uint64_t seed_;
  std::optional<core::PartitionedOrder>
      data_;  // Null unless the code's partitions are those of the data.
  std::vector<MutablePayload> gradients_;  // Null for a partition without samples.
};

// Finite gradients may still overflow when they are weighted and added up.
Error overflow_in_code_word();
Status check_encoded(std::span<const float> payload);

}  // namespace paceline::parameter_server::coded
