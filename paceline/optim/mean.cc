#include "paceline/optim/mean.h"

#include <cstddef>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::optim {
namespace {

// The sum works on blocks (1 KiB) that stay in the L1 cache. So it reads each gradient from memory
// once and writes each mean once.
constexpr std::size_t kBlockFloats = 256;

// Computes out[begin, begin + size). Requires size <= kBlockFloats.
[[gnu::always_inline]] inline void mean_of_block(float* __restrict out,
                                                 std::span<const Weighted> gradients, float divisor,
                                                 std::size_t begin, std::size_t size) {
  float sum[kBlockFloats];
  const Weighted& first = gradients[0];
  for (std::size_t i = 0; i < size; ++i) sum[i] = first.weight * first.gradient.data()[begin + i];
  for (std::size_t j = 1; j < gradients.size(); ++j) {
    const float* gradient = gradients[j].gradient.data() + begin;
    const float weight = gradients[j].weight;
    for (std::size_t i = 0; i < size; ++i) sum[i] += weight * gradient[i];
  }
  for (std::size_t i = 0; i < size; ++i) out[begin + i] = sum[i] / divisor;
}

PACELINE_VECTOR_CLONES
void mean_of_all(float* __restrict out, std::span<const Weighted> gradients, float divisor,
                 std::size_t size) {
  std::size_t begin = 0;
  for (; begin + kBlockFloats <= size; begin += kBlockFloats) {
    mean_of_block(out, gradients, divisor, begin, kBlockFloats);  // The compiler knows this size.
  }
  mean_of_block(out, gradients, divisor, begin, size - begin);
}

}  // namespace

void mean_into(std::span<float> out, std::span<const Weighted> gradients, float divisor) {
  PACELINE_CHECK(!gradients.empty(), "a mean is of at least one gradient");
  for (const Weighted& each : gradients) {
    PACELINE_CHECK(each.gradient.size() == out.size(), "all gradients of a mean have its size");
  }
  mean_of_all(out.data(), gradients, divisor, out.size());
}

}  // namespace paceline::optim
