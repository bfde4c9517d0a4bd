#pragma once

#include <atomic>
#include <cstdint>
#include <span>
#include <string_view>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/core/push/sample_order.h"
#include "paceline/core/worker/gradient_source.h"

namespace paceline::core {

// What a gradient's error begins with if the gradient was made, but is infinite or NaN somewhere.
inline constexpr std::string_view kNotFinite = "the gradient is not finite";

// Of all chance in the batch that begins at that position of the run's stream (dropout): the same
// whoever computes it. seed: the run's.
std::uint64_t batch_seed(std::uint64_t seed, std::uint64_t begin);

// Computes gradients of batches of the run's stream, for whoever makes a push of them. Keeps its
// memory from one call to the next. Belongs to the thread that computes.
class GradientWork {
 public:
  // seed: the run's. dataset_size: >= 1.
  GradientWork(std::uint64_t seed, std::uint64_t dataset_size)
      : order_(seed, dataset_size), seed_(seed) {}

  // The gradient of the mean loss over `count` samples from position `begin` on. parameters,
  // gradient: a shard each. cancelled: as GradientTask has it. Error: the source's, or the gradient
  // is not finite.
  Result<GradientResult> operator()(GradientSource& source, std::uint64_t begin,
                                    std::uint64_t count, std::span<const Payload> parameters,
                                    std::span<const std::span<float>> gradient,
                                    const std::atomic<bool>& cancelled);

 private:
  SampleOrder order_;
  std::uint64_t seed_;
  GradientTask task_;
};

}  // namespace paceline::core
