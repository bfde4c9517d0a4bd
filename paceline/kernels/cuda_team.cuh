#pragma once

#include "paceline/kernels/thread.h"

// The primitives of team.h for a CUDA GPU. cpu_team.h explains them. A team has at least one warp.
//
// Each primitive has a barrier at both ends. So its bodies see all earlier writes, and overwrite
// nothing that a slower thread has yet to read.
namespace paceline::kernels {

using ::memcpy;

inline float sqrt(float value) { return __fsqrt_rn(value); }

template <typename To, typename From>
To bit_cast(const From& from) {
  To to;
  memcpy(&to, &from, sizeof to);
  return to;
}

using FloatLanes = float;
using WordLanes = Word;
inline constexpr Index kLaneGroups = 8;

// All floats and payloads on a GPU are aligned.
inline void copy_lanes(void* to, const void* from) {
  memcpy(__builtin_assume_aligned(to, sizeof(Word)), __builtin_assume_aligned(from, sizeof(Word)),
         sizeof(Word));
}

// Runs this thread's share of the bodies.
template <typename Body>
void for_own(Index count, const Body& body) {
  PACELINE_ROLLED
  for (Index i = threadIdx.x; i < count; i += blockDim.x) body(i);
}

template <typename Body>
void for_values(Index count, const Body& body) {
  __syncthreads();
  for_own(count, body);
  __syncthreads();
}

template <typename Body>
void for_tasks(Index count, const Body& body) {
  for_values(count, body);
}

// The first warp has the partial sums of thread_sum(), and adds them in the same tree.
template <typename Term>
auto team_sum(Index count, const Term& term) {
  using Sum = decltype(term(0));
  __shared__ Sum result;
  for_values(kPartialSums, [&](Index lane) {
    Sum sum = 0;
#pragma unroll 4
    for (Index i = lane; i < count; i += kPartialSums) sum += term(i);
    for (Word distance = kPartialSums / 2; distance > 0; distance /= 2)
      sum += __shfl_down_sync(~0U, sum, distance);
    if (lane == 0) result = sum;
  });
  return result;
}

// Calls merge(&result) on each thread. The result begins at 0.
template <typename Merge>
Word team_merge(const Merge& merge) {
  __shared__ Word result;
  for_tasks(1, [&](Index) { result = 0; });
  merge(&result);
  __syncthreads();
  return result;
}

template <typename Term>
Word team_max(Index count, const Term& term) {
  return team_merge([&](Word* result) {
    Word largest = 0;
    for_own(count, [&](Index i) {
      const Word value = term(i);
      largest = value > largest ? value : largest;
    });
    atomicMax(result, largest);
  });
}

template <typename Term>
Word team_word_sum(Word count, const Term& term) {
  return team_merge([&](Word* result) {
    Word sum = 0;
    for_own(count, [&](Index i) { sum += term(static_cast<Word>(i)); });
    atomicAdd(result, sum);
  });
}

template <typename Value>
void prefetch_after(const Value*, Index) {}

inline void team_copy(const float* from, float* to, Index count, bool) {
  for_values(count, [=](Index i) { to[i] = from[i]; });
}

// The body of a kernel's entry point. Each team has `scratch_floats` of the scratch memory.
template <typename Kernel>
void run_blocks(const Kernel& kernel, Index blocks, float* scratch, Index scratch_floats) {
  for (Index block = blockIdx.x; block < blocks; block += gridDim.x)
    kernel(block, scratch + blockIdx.x * scratch_floats);
}

}  // namespace paceline::kernels
