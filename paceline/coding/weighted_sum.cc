#include "paceline/coding/weighted_sum.h"

#include <algorithm>
#include <cstddef>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::coding {
namespace {

// We sum in blocks that fit into the L1 cache. So we read each term from memory once, and write
// each result once.
constexpr std::size_t kBlockBytes = 4096;

template <typename Sum, typename T>
[[gnu::always_inline]] inline void set(Sum* __restrict sum, const T* __restrict values,
                                       std::size_t size, Sum weight) {
  if (weight == 1) {
    for (std::size_t i = 0; i < size; ++i) sum[i] = values[i];
  } else {
    for (std::size_t i = 0; i < size; ++i) sum[i] = weight * values[i];
  }
}

template <typename Sum, typename T>
[[gnu::always_inline]] inline void add(Sum* __restrict sum, const T* __restrict values,
                                       std::size_t size, Sum weight) {
  if (weight == 1) {
    for (std::size_t i = 0; i < size; ++i) sum[i] += values[i];
  } else {
    for (std::size_t i = 0; i < size; ++i) sum[i] += weight * values[i];
  }
}

template <typename Sum, typename T>
[[gnu::always_inline]] inline void sum_in(std::span<T> out, std::span<const Term<T>> terms) {
  constexpr std::size_t kBlock = kBlockBytes / sizeof(Sum);
  Sum sum[kBlock];
  for (std::size_t begin = 0; begin < out.size(); begin += kBlock) {
    const std::size_t size = std::min(kBlock, out.size() - begin);
    bool is_set = false;
    for (const Term<T>& term : terms) {
      if (term.weight == 0) continue;
      const std::size_t there =
          term.values.size() > begin ? std::min(size, term.values.size() - begin) : 0;
      const T* const values = term.values.data() + begin;
      const auto weight = static_cast<Sum>(term.weight);
      if (is_set) {
        add(sum, values, there, weight);
      } else {
        set(sum, values, there, weight);
        std::fill(sum + there, sum + size, Sum{});
        is_set = true;
      }
    }
    if (!is_set) std::fill(sum, sum + size, Sum{});
    T* const to = out.data() + begin;
    for (std::size_t i = 0; i < size; ++i) to[i] = static_cast<T>(sum[i]);
  }
}

PACELINE_VECTOR_CLONES
void sum_plainly(std::span<float> out, std::span<const Term<float>> terms) {
  sum_in<float, float>(out, terms);
}

PACELINE_VECTOR_CLONES
void sum_floats(std::span<float> out, std::span<const Term<float>> terms) {
  sum_in<double, float>(out, terms);
}

PACELINE_VECTOR_CLONES
void sum_doubles(std::span<double> out, std::span<const Term<double>> terms) {
  sum_in<double, double>(out, terms);
}

template <typename T>
void check(std::span<T> out, std::span<const Term<T>> terms) {
  for (const Term<T>& term : terms) {
    PACELINE_CHECK(term.values.size() <= out.size(), "no term is longer than its sum");
  }
}

}  // namespace

void weighted_sum(std::span<float> out, std::span<const Term<float>> terms) {
  check(out, terms);
  const bool is_plain = std::ranges::all_of(
      terms, [](const Term<float>& term) { return term.weight == 0 || term.weight == 1; });
  if (is_plain) {
    sum_plainly(out, terms);
  } else {
    sum_floats(out, terms);
  }
}

void weighted_sum(std::span<double> out, std::span<const Term<double>> terms) {
  check(out, terms);
  sum_doubles(out, terms);
}

}  // namespace paceline::coding
