#pragma once

#include "paceline/kernels/thread.h"

#define PACELINE_SHARED __shared__

// The primitives of team.h for a CUDA GPU. cpu_team.h explains them. A team has whole warps, and at
// most kTeamWarps. Neighbouring threads get neighbouring values, so a warp's loads are coalesced.
//
// Each primitive of the team has a barrier at both ends. So its bodies see all earlier writes, and
// overwrite nothing that a slower thread has yet to read.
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

inline constexpr Index kTeamWarps = 8;
inline constexpr Word kWarpThreads = 32;
static_assert(kWarpThreads == kPartialSums, "each thread of a warp has one partial sum");

// All floats and payloads on a GPU are aligned. A plain memcpy would copy byte by byte.
inline void copy_word(void* to, const void* from) {
  memcpy(__builtin_assume_aligned(to, sizeof(Word)), __builtin_assume_aligned(from, sizeof(Word)),
         sizeof(Word));
}

inline void copy_lanes(void* to, const void* from) { copy_word(to, from); }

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

template <typename Visit>
void for_runs(Index columns, Index first, Index count, const Visit& visit) {
  for_values(count, [&](Index i) { visit((first + i) / columns, (first + i) % columns, i, 1); });
}

struct Warp {
  static Index number() { return threadIdx.x / kWarpThreads; }

  template <typename Body>
  static void for_values(Index count, const Body& body) {
    PACELINE_ROLLED
    for (Index i = threadIdx.x % kWarpThreads; i < count; i += kWarpThreads) body(i);
  }

  template <typename Term>
  static auto sum(Index count, const Term& term) {
    decltype(term(0)) own = 0;
    for_values(count, [&](Index i) { own += term(i); });
    return total(own);
  }

  // Adds the partial sums in the tree of thread_sum().
  template <typename Sum>
  static Sum total(Sum own) {
    for (int distance = kWarpThreads / 2; distance > 0; distance /= 2)
      own += __shfl_xor_sync(~0U, own, distance);
    return own;
  }

  template <typename Term>
  static Word max(Index count, const Term& term) {
    Word largest = 0;
    const auto raise = [&](Word value) { largest = value > largest ? value : largest; };
    for_values(count, [&](Index i) { raise(term(i)); });
    for (int distance = kWarpThreads / 2; distance > 0; distance /= 2)
      raise(__shfl_xor_sync(~0U, largest, distance));
    return largest;
  }
};

template <typename Body>
void for_warps(Index count, const Body& body) {
  __syncthreads();
  PACELINE_ROLLED
  for (Index i = Warp::number(); i < count; i += blockDim.x / kWarpThreads) body(i);
  __syncthreads();
}

// All sums of one type share this memory.
template <typename Sum>
Sum* shared_terms() {
  __shared__ Sum terms[kStrip];
  return terms;
}

// All threads load and compute the terms. The order of thread_sum() lets only one warp add them.
template <typename Term>
auto team_sum(Index count, const Term& term) {
  using Sum = decltype(term(0));
  Sum* const terms = shared_terms<Sum>();
  Sum own = 0;
  PACELINE_ROLLED
  for (Index at = 0; at < count; at += kStrip) {
    const Index length = count - at < kStrip ? count - at : kStrip;
    for_values(length, [&](Index i) { terms[i] = term(at + i); });
    if (Warp::number() == 0) Warp::for_values(length, [&](Index i) { own += terms[i]; });
  }
  for_warps(1, [&](Index) {
    const Sum total = Warp::total(own);
    if (threadIdx.x == 0) terms[0] = total;
  });
  return terms[0];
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

inline Word team_max(Word own) {
  return team_merge([=](Word* result) { atomicMax(result, own); });
}

template <typename Term>
Word team_max(Index count, const Term& term) {
  Word largest = 0;
  for_values(count, [&](Index i) {
    const Word value = term(i);
    largest = value > largest ? value : largest;
  });
  return team_max(largest);
}

template <typename Term>
Word team_word_sum(Word count, const Term& term) {
  return team_merge([&](Word* result) {
    Word sum = 0;
    for_own(count, [&](Index i) { sum += term(static_cast<Word>(i)); });
    atomicAdd(result, sum);
  });
}

// The whole team in the place of a Warp.
struct Team {
  template <typename Body>
  static void for_values(Index count, const Body& body) {
    kernels::for_values(count, body);
  }
  template <typename Term>
  static Word max(Index count, const Term& term) {
    return team_max(count, term);
  }
};

template <typename Body>
void for_rows(Index rows, const Body& body) {
  if (rows == 1) return body(0, Team{});
  for_warps(rows, [&](Index row) { body(row, Warp{}); });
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
