#include "paceline/compression/signs.h"

#include <array>
#include <cstring>

#include "paceline/base/random.h"
#include "paceline/base/vector_clones.h"
#include "paceline/compression/bits.h"
#include "paceline/compression/compressor.h"

namespace paceline::compression {
namespace {

constexpr std::size_t kLanes = kSignTile / kBlock;
constexpr std::size_t kWordBits = 32;
constexpr std::uint32_t kSignBit = 1U << 31U;

using FloatLanes = float __attribute__((vector_size(4 * kLanes)));
using WordLanes = std::uint32_t __attribute__((vector_size(4 * kLanes)));
using Flips = std::array<float, kBlock>;  // Each is 1 or -1.

struct SignTile {
  std::uint32_t signs[kBlock / kWordBits][kLanes];
  std::uint16_t scales[kLanes];  // bfloat16
};
static_assert(sizeof(SignTile) == kSignTileBytes);

std::array<Flips, 2> draw_flips(std::uint64_t seed) {
  Rng rng = Rng(seed).stream("rotation");
  std::array<Flips, 2> rounds{};
  for (Flips& flips : rounds) draw_signs(rng, flips);
  return rounds;
}

// The helpers are always inlined, so each vector clone compiles them for its own width.
// This one is the Hadamard transform of `Count` entries.
template <std::size_t Count>
[[gnu::always_inline]] inline void butterflies(FloatLanes* entries) {
  constexpr std::size_t kHalf = Count / 2;
  if constexpr (kHalf > 1) {
    butterflies<kHalf>(entries);
    butterflies<kHalf>(entries + kHalf);
  }
  for (std::size_t i = 0; i < kHalf; ++i) {
    const FloatLanes sum = entries[i] + entries[i + kHalf];
    entries[i + kHalf] = entries[i] - entries[i + kHalf];
    entries[i] = sum;
  }
}

template <std::size_t Count, std::size_t Stride>
[[gnu::always_inline]] inline void butterflies_in_registers(FloatLanes* entries) {
  FloatLanes held[Count];
  for (std::size_t i = 0; i < Count; ++i) held[i] = entries[i * Stride];
  butterflies<Count>(held);
  for (std::size_t i = 0; i < Count; ++i) entries[i * Stride] = held[i];
}

// The transform is its own inverse, except that it multiplies each squared norm by kBlock.
[[gnu::always_inline]] inline void hadamard(FloatLanes* tile) {
  for (std::size_t i = 0; i < kBlock; i += 8) butterflies_in_registers<8, 1>(tile + i);
  for (std::size_t i = 0; i < 8; ++i) butterflies_in_registers<kBlock / 8, 8>(tile + i);
}

[[gnu::always_inline]] inline void flip(const Flips& flips, FloatLanes* tile) {
  for (std::size_t i = 0; i < kBlock; ++i) tile[i] *= flips[i];
}

[[gnu::always_inline]] inline SignTile pack_signs(const FloatLanes* tile) {
  SignTile packed{};
  FloatLanes squares{};
  FloatLanes magnitudes{};
  for (std::size_t word = 0; word < kBlock / kWordBits; ++word) {
    WordLanes signs{};
    for (std::size_t i = word * kWordBits; i < (word + 1) * kWordBits; ++i) {
      const auto bits = reinterpret_cast<WordLanes>(tile[i]);
      signs = (signs >> 1U) | (bits & kSignBit);
      squares += tile[i] * tile[i];
      magnitudes += reinterpret_cast<FloatLanes>(bits & ~kSignBit);
    }
    std::memcpy(packed.signs[word], &signs, sizeof signs);
  }
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    // The divisor undoes the growth in the four transforms of encoder and decoder.
    const float divisor = magnitudes[lane] * (kBlock * kBlock);
    const float scale = divisor > 0 ? squares[lane] / divisor : 0;
    packed.scales[lane] = static_cast<std::uint16_t>((bits_of(scale) + 0x8000U) >> 16U);
  }
  return packed;
}

[[gnu::always_inline]] inline void unpack_signs(const SignTile& packed, FloatLanes* tile) {
  WordLanes scales{};
  for (std::size_t lane = 0; lane < kLanes; ++lane)
    scales[lane] = std::uint32_t{packed.scales[lane]} << 16U;
  for (std::size_t word = 0; word < kBlock / kWordBits; ++word) {
    WordLanes signs;
    std::memcpy(&signs, packed.signs[word], sizeof signs);
    for (std::size_t i = word * kWordBits; i < (word + 1) * kWordBits; ++i) {
      tile[i] = reinterpret_cast<FloatLanes>(scales ^ (signs << 31U));
      signs >>= 1U;
    }
  }
}

}  // namespace

PACELINE_VECTOR_CLONES
void encode_signs(std::uint64_t seed, std::span<const float> values, std::span<std::byte> bytes) {
  const std::array<Flips, 2> rounds = draw_flips(seed);
  FloatLanes tile[kBlock];
  for (std::size_t at = 0; at < values.size(); at += kSignTile) {
    const std::size_t count = std::min(kSignTile, values.size() - at);
    if (count < kSignTile) std::memset(tile, 0, sizeof tile);
    std::memcpy(tile, &values[at], count * sizeof(float));
    for (const Flips& flips : rounds) {
      flip(flips, tile);
      hadamard(tile);
    }
    const SignTile packed = pack_signs(tile);
    std::memcpy(&bytes[signs_size(at)], &packed, sizeof packed);
  }
}

PACELINE_VECTOR_CLONES
void decode_signs(std::uint64_t seed, std::span<const std::byte> bytes, std::span<float> values) {
  const std::array<Flips, 2> rounds = draw_flips(seed);
  FloatLanes tile[kBlock];
  for (std::size_t at = 0; at < values.size(); at += kSignTile) {
    SignTile packed;
    std::memcpy(&packed, &bytes[signs_size(at)], sizeof packed);
    unpack_signs(packed, tile);
    for (std::size_t round = rounds.size(); round-- > 0;) {
      hadamard(tile);
      flip(rounds[round], tile);
    }
    std::memcpy(&values[at], tile, std::min(kSignTile, values.size() - at) * sizeof(float));
  }
}

}  // namespace paceline::compression
