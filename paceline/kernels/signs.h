#pragma once

#include "paceline/kernels/floats.h"

// One bit for each value (DRIVE, Vargaftik et al. 2021). A random rotation makes the 128 values of
// a block look like Gaussian noise. The bytes hold their signs, and a scale that makes the decoded
// block an unbiased estimate. Its squared error is pi / 2 - 1 = 0.57 times the block's squared
// norm.
//
// The rotation is two randomized Hadamard transforms. With only one, a dominant value would decide
// all signs, and the other values of its block would never arrive.
//
// A tile of 1,024 values interleaves eight blocks, so each block is one lane. Its bytes are four
// words of signs for each lane, and then a bfloat16 scale for each lane. A short last tile is
// padded.
namespace paceline::kernels {

inline constexpr Index kSignBlock = 128;                     // values
inline constexpr Index kSignLanes = 8;                       // Blocks of a tile.
inline constexpr Index kSignTile = kSignBlock * kSignLanes;  // values
inline constexpr Index kSignFlips = 2 * kSignBlock;          // Random signs of a rotation.
static_assert(kStrip % kSignTile == 0, "a strip begins with a tile");

constexpr Index signs_size(Index count) {
  return count_groups(count, kSignTile) * (kSignTile / 8 + kSignLanes * sizeof(Half));
}

inline void draw_flips(Word seed, float* flips) {
  for_values(kSignFlips, [=](Index i) { flips[i] = random_sign(seed, i); });
}

inline constexpr Index kSignWordBits = 32;

// Offsets in the bytes of a tile.
constexpr Index sign_word_offset(Index word, Index lane) {
  return (word * kSignLanes + lane) * sizeof(Word);
}
constexpr Index sign_scale_offset(Index lane) { return kSignTile / 8 + lane * sizeof(Half); }

inline constexpr Index kGroupLanes = kSignLanes / kLaneGroups;

// The Hadamard transform of `Count` entries in registers.
template <Index Count>
void butterflies(FloatLanes* entries) {
  constexpr Index kHalf = Count / 2;
  if constexpr (kHalf > 1) {
    butterflies<kHalf>(entries);
    butterflies<kHalf>(entries + kHalf);
  }
  for (Index i = 0; i < kHalf; ++i) {
    const FloatLanes sum = entries[i] + entries[i + kHalf];
    entries[i + kHalf] = entries[i] - entries[i + kHalf];
    entries[i] = sum;
  }
}

// The Hadamard transform of the blocks in some groups of lanes. It is its own inverse, except that
// it multiplies each squared norm by kSignBlock. One thread computes one group, and the whole team
// computes several.
template <Index Groups>
struct Hadamard {
  FloatLanes* entries;  // kSignBlock for each group.

  FloatLanes& at(Index i, Index group) const { return entries[i * Groups + group]; }

  // Calls body(i, group) for all i below `count`, and all groups.
  template <typename Body>
  static void for_groups(Index count, const Body& body) {
    if constexpr (Groups == 1) {
      PACELINE_ROLLED
      for (Index i = 0; i < count; ++i) body(i, 0);
    } else {
      for_tasks(count * Groups, [&](Index task) { body(task / Groups, task % Groups); });
    }
  }

  // Stores the transform of the entries that load(i, group, entry) gives. Each pass makes the
  // butterflies from the distance `Stride` on, so the bits do not depend on the passes.
  template <Index Stride = 1, typename Load>
  void transform(const Load& load) const {
    constexpr Index kMaxHeld = Groups == 1 ? 16 : 4;  // With 4, a tile has a task for 256 threads.
    constexpr Index kHeld = Stride == 1 ? kMaxHeld / 2 : kMaxHeld;
    for_groups(kSignBlock / kHeld, [&](Index task, Index group) {
      const Index first = task / Stride * Stride * kHeld + task % Stride;
      FloatLanes held[kHeld];
      for (Index i = 0; i < kHeld; ++i) load(first + i * Stride, group, held[i]);
      butterflies<kHeld>(held);
      for (Index i = 0; i < kHeld; ++i) at(first + i * Stride, group) = held[i];
    });
    if constexpr (Stride * kHeld < kSignBlock) transform<Stride * kHeld>(reload());
  }

  template <typename Load>
  void flip_and_transform(const float* flips, const Load& load) const {
    transform([&](Index i, Index group, FloatLanes& entry) {
      load(i, group, entry);
      entry *= flips[i];
    });
  }

  // The load for a transform in place.
  auto reload() const {
    return [*this](Index i, Index group, FloatLanes& entry) { entry = at(i, group); };
  }
};

// Writes the signs and the scales of the group that begins at this lane.
inline void pack_signs(const FloatLanes* entries, Index lane, Byte* tile) {
  FloatLanes squares{};
  FloatLanes magnitudes{};
  PACELINE_ROLLED
  for (Index word = 0; word < kSignBlock / kSignWordBits; ++word) {
    WordLanes signs{};
    for (Index i = word * kSignWordBits; i < (word + 1) * kSignWordBits; ++i) {
      WordLanes bits;
      copy_lanes(&bits, &entries[i]);
      signs = (signs >> 1U) | (bits & kSignBit);
      bits &= ~kSignBit;
      FloatLanes size;
      copy_lanes(&size, &bits);
      squares += size * size;
      magnitudes += size;
    }
    copy_lanes(tile + sign_word_offset(word, lane), &signs);
  }
  // The divisor undoes the growth in the four transforms of encoder and decoder.
  const FloatLanes ratios = squares / (magnitudes * float{kSignBlock * kSignBlock});
  float scales[kGroupLanes];
  copy_lanes(scales, &ratios);
  for (Index i = 0; i < kGroupLanes; ++i) {
    const Half scale = is_finite(scales[i]) ? to_bfloat16(scales[i]) : Half{0};
    memcpy(tile + sign_scale_offset(lane + i), &scale, sizeof scale);
  }
}

// Encodes one group of a tile, whose values begin at `values`. One thread runs it, because the sums
// of pack_signs() have a fixed order.
inline void encode_group(const float* flips, const float* values, Index count, Index lane,
                         Byte* tile) {
  FloatLanes entries[kSignBlock];
  const Hadamard<1> hadamard{entries};
  if (count >= kSignTile) {
    hadamard.flip_and_transform(flips, [&](Index i, Index, FloatLanes& entry) {
      copy_lanes(&entry, values + i * kSignLanes + lane);
    });
  } else {
    PACELINE_ROLLED
    for (Index i = 0; i < kSignBlock; ++i) {
      entries[i] = FloatLanes{};
      if (const Index place = i * kSignLanes + lane; place < count)
        memcpy(&entries[i], values + place, min(kGroupLanes, count - place) * sizeof(float));
    }
    hadamard.flip_and_transform(flips, hadamard.reload());
  }
  hadamard.flip_and_transform(flips + kSignBlock, hadamard.reload());
  pack_signs(entries, lane, tile);
}

inline void unpack_signs(const Byte* tile, const Hadamard<kLaneGroups>& hadamard) {
  constexpr Index kRun = kSignWordBits / kLaneGroups;  // Entries of one task.
  Hadamard<kLaneGroups>::for_groups(kSignBlock / kRun, [&](Index run, Index group) {
    const Index first = run * kRun;
    Half halves[kGroupLanes];
    memcpy(halves, tile + sign_scale_offset(group * kGroupLanes), sizeof halves);
    Word words[kGroupLanes];
    for (Index i = 0; i < kGroupLanes; ++i) words[i] = bits_of(from_bfloat16(halves[i]));
    WordLanes scales;
    copy_lanes(&scales, words);
    WordLanes signs;
    copy_lanes(&signs, tile + sign_word_offset(first / kSignWordBits, group * kGroupLanes));
    signs >>= static_cast<Word>(first % kSignWordBits);
    for (Index i = first; i < first + kRun; ++i) {
      const WordLanes bits = scales ^ (signs << 31U);
      copy_lanes(&hadamard.at(i, group), &bits);
      signs >>= 1U;
    }
  });
}

// The whole team decodes one tile, because a strip has no more. It writes at most `count` values.
inline void decode_tile(const float* flips, const Byte* tile, Index count, float* values) {
  PACELINE_SHARED FloatLanes entries[kSignBlock * kLaneGroups];
  const Hadamard<kLaneGroups> hadamard{entries};
  unpack_signs(tile, hadamard);
  hadamard.transform(hadamard.reload());
  hadamard.flip_and_transform(flips + kSignBlock, hadamard.reload());
  Hadamard<kLaneGroups>::for_groups(kSignBlock, [&](Index i, Index group) {
    const FloatLanes entry = hadamard.at(i, group) * flips[i];
    const Index place = i * kSignLanes + group * kGroupLanes;
    if (place + kGroupLanes <= count) {
      copy_lanes(values + place, &entry);
    } else if (place < count) {
      memcpy(values + place, &entry, (count - place) * sizeof(float));
    }
  });
}

// The magnitudes must be below 1e15, so that sums of their squares are finite.
inline void encode_signs(const float* flips, const float* values, Index count, Byte* bytes) {
  for_tasks(count_groups(count, kSignTile) * kLaneGroups, [&](Index task) {
    const Index first = task / kLaneGroups * kSignTile;
    encode_group(flips, values + first, count - first, task % kLaneGroups * kGroupLanes,
                 bytes + signs_size(first));
  });
}

// It accepts any bytes.
inline void decode_signs(const float* flips, const Byte* bytes, Index count, float* values) {
  for (Index first = 0; first < count; first += kSignTile)
    decode_tile(flips, bytes + signs_size(first), count - first, values + first);
}

}  // namespace paceline::kernels
