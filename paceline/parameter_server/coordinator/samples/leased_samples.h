#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/parameter_server/coordinator/samples/ledger.h"

namespace paceline::parameter_server {

// The coordinator's view of one worker's stream: the samples that the worker has and has not
// pushed, in the order in which it uses them. An index counts the samples of one incarnation, from
// 0.
//
// Invariant: no index is given out twice.
class LeasedSamples {
 public:
  LeasedSamples() = default;
  explicit LeasedSamples(const protocol::SampleStream& stream);

  std::uint64_t size() const { return size_; }
  std::span<const Batch> batches() const { return batches_; }
  std::span<Batch> batches() { return batches_; }
  protocol::SampleStream stream() const;

  // The batch joins the last one if the steps stay the same.
  void append(const Batch& batch, std::uint64_t step_size);
  // Removes the first `count` samples, or all if there are fewer.
  std::vector<Batch> take(std::uint64_t count);

 private:
  std::vector<Batch> batches_;
  std::uint64_t first_ = 0;
  std::uint64_t size_ = 0;
};

std::uint64_t count_of(std::span<const Batch> batches);

}  // namespace paceline::parameter_server
