#pragma once

// It marks a long loop of one thread. A GPU's compiler would need a minute to unroll them all.
#ifdef __CUDACC__
#define PACELINE_ROLLED _Pragma("unroll 1")
#else
#define PACELINE_ROLLED
#endif

// The types and loops that are the same on every processor. NVRTC has no standard headers.
namespace paceline::kernels {

using Byte = unsigned char;
using Half = unsigned short;
using Word = unsigned;
using Index = decltype(sizeof(Word));

// Floats that pass through all stages of a kernel together, so that they stay in the L1 cache.
inline constexpr Index kStrip = 1024;
// For a kernel that computes little. The memory then works during all its stages.
inline constexpr Index kShortStrip = 256;

inline constexpr Index kPartialSums = 32;

// Adds term(i) for all i below `count`, on one thread. The order is fixed: term i goes to the
// partial sum i % 32, and a tree adds these. So vectors of any width give the same bits.
template <typename Term>
auto thread_sum(Index count, const Term& term) {
  decltype(term(0)) sums[kPartialSums] = {};
  Index at = 0;
  PACELINE_ROLLED
  for (; at + kPartialSums <= count; at += kPartialSums) {
    for (Index i = 0; i < kPartialSums; ++i) sums[i] += term(at + i);
  }
  for (Index i = 0; at + i < count; ++i) sums[i] += term(at + i);
  for (Index i = 0; i < 16; ++i) sums[i] += sums[i + 16];
  for (Index i = 0; i < 8; ++i) sums[i] += sums[i + 8];
  for (Index i = 0; i < 4; ++i) sums[i] += sums[i + 4];
  return (sums[0] + sums[2]) + (sums[1] + sums[3]);
}

// Runs body(i) for all i below `count`, in any order, on one thread. A body has no loops and no
// arrays.
template <typename Body>
void thread_values(Index count, const Body& body) {
#if !defined(__clang__) && !defined(__CUDACC__)
#pragma GCC ivdep
#endif
  for (Index i = 0; i < count; ++i) body(i);
}

template <typename Term>
Word thread_max(Index count, const Term& term) {
  Word largest = 0;
  PACELINE_ROLLED
  for (Index i = 0; i < count; ++i) {
    const Word value = term(i);
    largest = value > largest ? value : largest;
  }
  return largest;
}

}  // namespace paceline::kernels
