#pragma once

#include <atomic>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/core/push/gradient_work.h"
#include "paceline/core/push/push.h"

namespace paceline::core::coded {

// Computes the gradients that a worker encodes: one for each of its partitions of a superstep. A
// partition has `batch` samples. At the end of a run the last partitions have fewer, or none.
class Partitions {
 public:
  Partitions(const MakerOptions& options, const coding::GradientCode& code);

  // How many partitions of this worker have samples. Any thread may call it.
  std::uint32_t with_samples(std::uint64_t count, std::uint64_t batch) const;

  // Returns the mean loss, or null if no partition has samples. Other workers encode the same
  // partitions, so a gradient that fails is an error for the whole run.
  Result<std::optional<float>> compute(GradientSource& source, const Compute& compute,
                                       const std::atomic<bool>& cancelled);
  // A shard's part of each gradient; empty where there are no samples.
  std::vector<std::span<const float>> of_shard(std::size_t shard) const;
  // coding::GradientCode::encoding_of(), times each partition's share of a full one.
  std::span<const double> weights() const { return weights_; }
  std::uint32_t components() const { return components_; }
  // Gives the memory back: a gradient each.
  void forget() { gradients_.clear(); }

 private:
  std::uint64_t samples_of(std::size_t held, std::uint64_t count, std::uint64_t batch) const;

  WorkerId worker_;
  BufferPool& pool_;
  std::vector<protocol::Shard> shards_;
  std::uint32_t components_;
  std::vector<std::uint32_t> partitions_;  // of this worker, ascending
  std::vector<double> encoding_;
  std::vector<double> weights_;
  GradientWork work_;
  std::vector<MutablePayload> gradients_;  // of each; null: no samples
};

// Finite gradients may still overflow when they are weighted and added up.
Status check_encoded(std::span<const float> payload);

}  // namespace paceline::core::coded
