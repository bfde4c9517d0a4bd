#include "paceline/base/finite.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <limits>

#ifdef __x86_64__
#include <immintrin.h>
#endif

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"
#include "paceline/kernels/norms.h"

namespace paceline {
namespace {

// Without its sign, a float that is infinite or NaN is the largest as an integer.
constexpr std::uint32_t kInfinity = 0x7f800000;
// Minimum number of floats for which the copy bypasses the caches, which would first read the old
// values.
constexpr std::size_t kLarge = 1 << 20;

PACELINE_VECTOR_CLONES
std::uint32_t largest(const float* values, std::size_t size) {
  std::uint32_t max_bits = 0;
  for (std::size_t i = 0; i < size; ++i) {
    max_bits = std::max(max_bits, std::bit_cast<std::uint32_t>(values[i]) & 0x7fffffffU);
  }
  return max_bits;
}

PACELINE_VECTOR_CLONES
std::uint32_t copy_largest(const float* __restrict from, float* __restrict to, std::size_t size) {
  std::uint32_t max_bits = 0;
  for (std::size_t i = 0; i < size; ++i) {
    to[i] = from[i];
    max_bits = std::max(max_bits, std::bit_cast<std::uint32_t>(from[i]) & 0x7fffffffU);
  }
  return max_bits;
}

PACELINE_VECTOR_CLONES
[[gnu::flatten]] double squares_of(const float* values, std::size_t size) {
  return kernels::squares_of(values, size);
}

#ifdef __x86_64__
// `to` is aligned to 32 bytes, and `size` is a multiple of 8.
[[gnu::target("avx2")]] bool stream_finite(const float* from, float* to, std::size_t size) {
  const __m256i infinity = _mm256_set1_epi32(kInfinity);
  __m256i strange = _mm256_setzero_si256();
  for (std::size_t i = 0; i < size; i += 8) {
    const __m256i values = _mm256_loadu_si256(reinterpret_cast<const __m256i*>(from + i));
    const __m256i exponents = _mm256_and_si256(values, infinity);
    strange = _mm256_or_si256(strange, _mm256_cmpeq_epi32(exponents, infinity));
    _mm256_stream_si256(reinterpret_cast<__m256i*>(to + i), values);
  }
  _mm_sfence();
  return _mm256_testz_si256(strange, strange) != 0;
}
#endif

}  // namespace

bool is_finite(std::span<const float> values) {
  return largest(values.data(), values.size()) < kInfinity;
}

double sum_of_squares(std::span<const float> values) {
  const double sum = squares_of(values.data(), values.size());
  return sum > double{std::numeric_limits<float>::max()} ? HUGE_VAL : sum;
}

bool copy_finite(std::span<const float> from, std::span<float> to) {
  PACELINE_CHECK(from.size() == to.size(), "a place for each value");
#ifdef __x86_64__
  if (from.size() >= kLarge && __builtin_cpu_supports("avx2")) {
    const std::size_t before = -reinterpret_cast<std::uintptr_t>(to.data()) % 32 / sizeof(float);
    const std::size_t streamed = (from.size() - before) / 8 * 8;
    const std::size_t after = before + streamed;
    const std::uint32_t max_bits =
        std::max(copy_largest(from.data(), to.data(), before),
                 copy_largest(from.data() + after, to.data() + after, from.size() - after));
    return stream_finite(from.data() + before, to.data() + before, streamed) &&
           max_bits < kInfinity;
  }
#endif
  return copy_largest(from.data(), to.data(), from.size()) < kInfinity;
}

}  // namespace paceline
