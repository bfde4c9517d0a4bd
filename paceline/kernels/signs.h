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

// The blocks of one tile that a thread computes.
class SignBlocks {
 public:
  static constexpr Index kWidth = kSignLanes / kLaneGroups;

  explicit SignBlocks(Index task)
      : first_(task / kLaneGroups * kSignTile), lane_(task % kLaneGroups * kWidth) {}

  void encode(const float* flips, const float* values, Index count, Byte* bytes) {
    if (first_ + kSignTile <= count) {
      flip_and_transform(
          flips, [&](Index i, FloatLanes& entry) { copy_lanes(&entry, values + place(i)); });
    } else {
      load_padded(values, count);
      flip_and_transform(flips, [&](Index i, FloatLanes& entry) { entry = entries_[i]; });
    }
    flip_and_transform(flips + kSignBlock,
                       [&](Index i, FloatLanes& entry) { entry = entries_[i]; });
    pack(bytes + signs_size(first_));
  }

  void decode(const float* flips, const Byte* bytes, Index count, float* values) {
    unpack(bytes + signs_size(first_));
    transform([&](Index i, FloatLanes& entry) { entry = entries_[i]; });
    flip_and_transform(flips + kSignBlock,
                       [&](Index i, FloatLanes& entry) { entry = entries_[i]; });
    PACELINE_ROLLED
    for (Index i = 0; i < kSignBlock; ++i) {
      const FloatLanes entry = entries_[i] * flips[i];
      if (place(i) + kWidth <= count) {
        copy_lanes(values + place(i), &entry);
      } else if (place(i) < count) {
        memcpy(values + place(i), &entry, (count - place(i)) * sizeof(float));
      }
    }
  }

 private:
  static constexpr Index kWordBits = 32;
  static constexpr Index kScalesOffset = kSignTile / 8;

  Index place(Index entry) const { return first_ + entry * kSignLanes + lane_; }
  Index word_offset(Index word) const { return (word * kSignLanes + lane_) * sizeof(Word); }

  void load_padded(const float* values, Index count) {
    PACELINE_ROLLED
    for (Index i = 0; i < kSignBlock; ++i) {
      entries_[i] = FloatLanes{};
      if (place(i) < count)
        memcpy(&entries_[i], values + place(i), min(kWidth, count - place(i)) * sizeof(float));
    }
  }

  // The Hadamard transform of `Count` entries.
  template <Index Count>
  static void butterflies(FloatLanes* entries) {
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

  template <Index Count, Index Stride, typename Load>
  void butterflies_in_registers(Index first, const Load& load) {
    FloatLanes held[Count];
    for (Index i = 0; i < Count; ++i) load(first + i * Stride, held[i]);
    butterflies<Count>(held);
    for (Index i = 0; i < Count; ++i) entries_[first + i * Stride] = held[i];
  }

  // Stores the transform of the entries that load(i, entry) gives. The transform is its own
  // inverse, except that it multiplies each squared norm by kSignBlock.
  template <typename Load>
  void transform(const Load& load) {
    const auto reload = [&](Index i, FloatLanes& entry) { entry = entries_[i]; };
    PACELINE_ROLLED
    for (Index i = 0; i < kSignBlock; i += 8) butterflies_in_registers<8, 1>(i, load);
    PACELINE_ROLLED
    for (Index i = 0; i < 8; ++i) butterflies_in_registers<kSignBlock / 8, 8>(i, reload);
  }

  template <typename Load>
  void flip_and_transform(const float* flips, const Load& load) {
    transform([&](Index i, FloatLanes& entry) {
      load(i, entry);
      entry *= flips[i];
    });
  }

  void pack(Byte* tile) const {
    FloatLanes squares{};
    FloatLanes magnitudes{};
    PACELINE_ROLLED
    for (Index word = 0; word < kSignBlock / kWordBits; ++word) {
      WordLanes signs{};
      for (Index i = word * kWordBits; i < (word + 1) * kWordBits; ++i) {
        WordLanes bits;
        copy_lanes(&bits, &entries_[i]);
        signs = (signs >> 1U) | (bits & kSignBit);
        bits &= ~kSignBit;
        FloatLanes size;
        copy_lanes(&size, &bits);
        squares += size * size;
        magnitudes += size;
      }
      copy_lanes(tile + word_offset(word), &signs);
    }
    // The divisor undoes the growth in the four transforms of encoder and decoder.
    const FloatLanes ratios = squares / (magnitudes * float{kSignBlock * kSignBlock});
    float scales[kWidth];
    copy_lanes(scales, &ratios);
    for (Index lane = 0; lane < kWidth; ++lane) {
      const Half scale = is_finite(scales[lane]) ? to_bfloat16(scales[lane]) : Half{0};
      memcpy(tile + kScalesOffset + (lane_ + lane) * sizeof scale, &scale, sizeof scale);
    }
  }

  void unpack(const Byte* tile) {
    Half halves[kWidth];
    memcpy(halves, tile + kScalesOffset + lane_ * sizeof(Half), sizeof halves);
    Word words[kWidth];
    for (Index lane = 0; lane < kWidth; ++lane) words[lane] = bits_of(from_bfloat16(halves[lane]));
    WordLanes scales;
    copy_lanes(&scales, words);
    PACELINE_ROLLED
    for (Index word = 0; word < kSignBlock / kWordBits; ++word) {
      WordLanes signs;
      copy_lanes(&signs, tile + word_offset(word));
      for (Index i = word * kWordBits; i < (word + 1) * kWordBits; ++i) {
        const WordLanes bits = scales ^ (signs << 31U);
        copy_lanes(&entries_[i], &bits);
        signs >>= 1U;
      }
    }
  }

  Index first_;  // Index of the tile's first value.
  Index lane_;
  FloatLanes entries_[kSignBlock];
};

// The magnitudes must be below 1e15, so that sums of their squares are finite.
inline void encode_signs(const float* flips, const float* values, Index count, Byte* bytes) {
  for_tasks(count_groups(count, kSignTile) * kLaneGroups,
            [&](Index task) { SignBlocks(task).encode(flips, values, count, bytes); });
}

// It accepts any bytes.
inline void decode_signs(const float* flips, const Byte* bytes, Index count, float* values) {
  for_tasks(count_groups(count, kSignTile) * kLaneGroups,
            [&](Index task) { SignBlocks(task).decode(flips, bytes, count, values); });
}

}  // namespace paceline::kernels
