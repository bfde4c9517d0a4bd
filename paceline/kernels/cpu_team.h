#pragma once

#include <bit>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstring>

#ifdef __x86_64__
#include <xmmintrin.h>
#endif

#include "paceline/kernels/thread.h"

// It marks an array that all threads of a team share.
#define PACELINE_SHARED

// The primitives of team.h for the CPU.
namespace paceline::kernels {

using std::bit_cast;
using std::memcpy;
using std::sqrt;

// Eight lanes that do the same work. A thread computes one of kLaneGroups parts of them.
using FloatLanes = float __attribute__((vector_size(32)));
using WordLanes = Word __attribute__((vector_size(32)));
inline constexpr Index kLaneGroups = 1;

inline constexpr Index kTeamWarps = 1;

// Copies the bits of one set of lanes, at any address. memcpy would do that in two halves.
inline void copy_lanes(void* to, const void* from) {
  struct [[gnu::packed, gnu::may_alias]] Unaligned { WordLanes lanes; };
  static_cast<Unaligned*>(to)->lanes = static_cast<const Unaligned*>(from)->lanes;
}

// Copies a float or a word to or from a payload.
inline void copy_word(void* to, const void* from) { memcpy(to, from, sizeof(Word)); }

// Does what thread_values() does, with all threads.
template <typename Body>
void for_values(Index count, const Body& body) {
  thread_values(count, body);
}

// Does the same for larger bodies. One thread runs each body, which may call no team function.
template <typename Body>
void for_tasks(Index count, const Body& body) {
  for (Index i = 0; i < count; ++i) body(i);
}

// Cuts `count` values of a matrix, from index `first` on, into runs that stay within a row. One
// thread calls visit(row, column, offset from `first`, length) for each run.
template <typename Visit>
void for_runs(Index columns, Index first, Index count, const Visit& visit) {
  Index row = first / columns;
  Index column = first % columns;
  for (Index done = 0; done < count; ++row, column = 0) {
    const Index length = columns - column < count - done ? columns - column : count - done;
    visit(row, column, done, length);
    done += length;
  }
}

// The threads that share one task of for_warps(). They have the team's loops and reductions. The
// same index always gets the same thread, and no thread may read what another one has written.
struct Warp {
  static Index number() { return 0; }  // It is below kTeamWarps.

  template <typename Body>
  static void for_values(Index count, const Body& body) {
    thread_values(count, body);
  }
  template <typename Term>
  static auto sum(Index count, const Term& term) {
    return thread_sum(count, term);
  }
  template <typename Term>
  static Word max(Index count, const Term& term) {
    return thread_max(count, term);
  }
};

// Runs each body on one warp. A body may call the functions of Warp, but no team function.
template <typename Body>
void for_warps(Index count, const Body& body) {
  for_tasks(count, body);
}

// Calls body(row, threads). The threads are a Warp, or the whole team if there is only one row.
template <typename Body>
void for_rows(Index rows, const Body& body) {
  for (Index row = 0; row < rows; ++row) body(row, Warp{});
}

// The team's reductions give all its threads the result that one thread would find.
template <typename Term>
auto team_sum(Index count, const Term& term) {
  return thread_sum(count, term);
}

template <typename Term>
Word team_max(Index count, const Term& term) {
  return thread_max(count, term);
}

// Returns the largest value that any thread has passed.
inline Word team_max(Word own) { return own; }

// The sum wraps around. The terms get their index as a Word, which vectorizes better.
template <typename Term>
Word team_word_sum(Word count, const Term& term) {
  Word sum = 0;
  for (Word i = 0; i < count; ++i) sum += term(i);
  return sum;
}

// Asks early for the memory one page after these values. The CPU's own prefetcher stops at the end
// of each page. Any address is allowed.
template <typename Value>
void prefetch_after(const Value* values, Index count) {
  constexpr Index kPage = 4096;
  constexpr Index kLine = 64;
  const std::uintptr_t first = reinterpret_cast<std::uintptr_t>(values) + kPage;
  for (Index at = 0; at < count * sizeof(Value); at += kLine)
    __builtin_prefetch(reinterpret_cast<const void*>(first + at));  // NOLINT: it is no object.
}

// Copies floats that this team will not read again. With `streams` they bypass the caches, which
// would first read the old values.
inline void team_copy(const float* from, float* to, Index count, [[maybe_unused]] bool streams) {
  Index done = 0;
#ifdef __x86_64__
  constexpr Index kLine = 16;  // floats
  if (streams && count >= 2 * kLine) {
    done = -reinterpret_cast<std::uintptr_t>(to) / sizeof(float) % kLine;
    memcpy(to, from, done * sizeof(float));
    for (; done + kLine <= count; done += kLine) {
      for (Index i = done; i < done + kLine; i += 4) _mm_stream_ps(to + i, _mm_loadu_ps(from + i));
    }
  }
#endif
  if (done < count) memcpy(to + done, from + done, (count - done) * sizeof(float));
}

// A processor calls this after each block. Other threads then see the streamed floats.
inline void end_block() {
#ifdef __x86_64__
  _mm_sfence();
#endif
}

}  // namespace paceline::kernels
