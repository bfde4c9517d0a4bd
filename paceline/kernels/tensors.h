#pragma once

#include "paceline/kernels/norms.h"

// These kernels move a script's tensors into a flat vector, and back. They compute in float32.
namespace paceline::kernels {

enum class Element : Word { Float32, Float64, BFloat16, Float16 };

// One block: consecutive values of a tensor, and their place in the vector.
struct Slice {
  void* tensor;  // Its first value. Null stands for zeros.
  Element element;
  Index first;  // Index of the slice's first value in the tensor.
  Index count;
  void* flat;
  Element flat_element;  // Float32 or BFloat16.
};

// What a pass has learned about a slice. The digests of a tensor's slices add up.
struct Digest {
  Word checksum = 0;   // Of the tensor's bits. It changes if one value changes or moves.
  double squares = 0;  // Of the gathered floats. It is finite if they all are.
};

// Each format converts a stored value from and to float32, and folds its bits into a word.
struct Float32Format {
  using Stored = float;
  static float widen(float value) { return value; }
  static float narrow(float value) { return value; }
  static Word fold(float value) { return bits_of(value); }
};

struct Float64Format {
  using Stored = double;
  static float widen(double value) { return static_cast<float>(value); }
  static double narrow(float value) { return static_cast<double>(value); }
  static Word fold(double value) {
    const auto bits = bit_cast<unsigned long long>(value);
    return static_cast<Word>(bits ^ (bits >> 32U));
  }
};

struct BFloat16Format {
  using Stored = Half;
  static float widen(Half value) { return from_bfloat16(value); }
  static Half narrow(float value) { return to_bfloat16(value); }
  static Word fold(Half value) { return value; }
};

struct Float16Format : BFloat16Format {
  static float widen(Half value) { return from_float16(value); }
  static Half narrow(float value) { return to_float16(value); }
};

template <typename Visit>
void visit_format(Element element, const Visit& visit) {
  switch (element) {
    case Element::Float32:
      return visit(Float32Format{});
    case Element::Float64:
      return visit(Float64Format{});
    case Element::BFloat16:
      return visit(BFloat16Format{});
    case Element::Float16:
      return visit(Float16Format{});
  }
}

// `values` begins at index `first` of its tensor. The shift keeps two changes of sign from
// cancelling each other, and each index has its own odd factor.
//
// The checksum is that of the values times `unscaling`, as a GradScaler would store them.
template <typename Format>
Word checksum_of(const typename Format::Stored* values, Index first, Index count,
                 float unscaling = 1) {
  const Word first_factor = 2 * static_cast<Word>(first) + 1;
  const auto sum = [=](const auto value) {
    return team_word_sum(static_cast<Word>(count), [=](Word i) {
      const Word bits = Format::fold(value(i));
      return (bits ^ (bits >> 15U)) * (first_factor + 2 * i);
    });
  };
  if (unscaling == 1) return sum([=](Word i) { return values[i]; });
  return sum([=](Word i) { return Format::narrow(Format::widen(values[i]) * unscaling); });
}

// Rounds value(i) into `flat`, and returns the squares before the rounding. In the usual range they
// are added in float32. They then also show that no value is a NaN, which is slower to round.
template <typename Value>
double round_to_bfloat16(Index count, const Value& value, Half* flat) {
  const float squares = team_sum(count, [=](Index i) { return value(i) * value(i); });
  if (squares > 1e-30F && squares < 1e30F) {
    for_values(count, [=](Index i) {
      const Word bits = bits_of(value(i));
      flat[i] = static_cast<Half>((bits + 0x7fffU + ((bits >> 16U) & 1U)) >> 16U);
    });
    return static_cast<double>(squares);
  }
  for_values(count, [=](Index i) { flat[i] = to_bfloat16(value(i)); });
  return team_sum(count, [=](Index i) {
    const auto wide = static_cast<double>(value(i));
    return wide * wide;
  });
}

// Converts and scales tensors into the vector, and takes their digests. A vector in bfloat16 gives
// no checksums. It needs kShortStrip floats of scratch memory.
struct Gather {
  const Slice* slices;
  Digest* digests;
  float factor;
  float unscaling;  // See checksum_of().
  bool streams;

  void operator()(Index block, float* scratch) const {
    visit_format(slices[block].element, [&](auto format) { run(format, block, scratch); });
  }

  template <typename Format>
  void run(Format, Index block, float* scratch) const {
    const Slice slice = slices[block];
    const float scale = factor;
    Digest digest;
    for (Index at = 0; at < slice.count; at += kShortStrip) {
      const Index count = min(kShortStrip, slice.count - at);
      const bool rounds = slice.flat_element == Element::BFloat16;
      if (slice.tensor == nullptr) {
        if (rounds) {
          for_values(count, [=](Index i) { static_cast<Half*>(slice.flat)[at + i] = 0; });
        } else {
          for_values(count, [=](Index i) { static_cast<float*>(slice.flat)[at + i] = 0; });
        }
        continue;
      }
      const auto* values = static_cast<typename Format::Stored*>(slice.tensor) + slice.first + at;
      const auto value = [=](Index i) { return Format::widen(values[i]) * scale; };
      prefetch_after(values, count);
      if (rounds) {
        digest.squares += round_to_bfloat16(count, value, static_cast<Half*>(slice.flat) + at);
        continue;
      }
      for_values(count, [=](Index i) { scratch[i] = value(i); });
      digest.checksum += checksum_of<Format>(values, slice.first + at, count, unscaling);
      digest.squares += squares_of(scratch, count);
      team_copy(scratch, static_cast<float*>(slice.flat) + at, count, streams);
    }
    for_tasks(1, [&](Index) { digests[block] = digest; });
  }
};

// Scales and converts the vector into tensors, and takes the checksums of their new values,
// unless the vector has bfloat16. It needs kShortStrip floats of scratch memory.
struct Scatter {
  const Slice* slices;
  Digest* digests;
  float factor;
  bool streams;

  void operator()(Index block, float* scratch) const {
    visit_format(slices[block].element, [&](auto format) { run(format, block, scratch); });
  }

  template <typename Format>
  void run(Format, Index block, float* scratch) const {
    using Stored = typename Format::Stored;
    const Slice slice = slices[block];
    const float scale = factor;
    Digest digest;
    for (Index at = 0; slice.tensor != nullptr && at < slice.count; at += kShortStrip) {
      const Index count = min(kShortStrip, slice.count - at);
      Stored* values = static_cast<Stored*>(slice.tensor) + slice.first + at;
      if (slice.flat_element == Element::BFloat16) {
        const Half* const flat = static_cast<Half*>(slice.flat) + at;
        prefetch_after(flat, count);
        for_values(count, [=](Index i) { scratch[i] = from_bfloat16(flat[i]) * scale; });
      } else {
        const float* const flat = static_cast<float*>(slice.flat) + at;
        prefetch_after(flat, count);
        for_values(count, [=](Index i) { scratch[i] = flat[i] * scale; });
      }
      if constexpr (sizeof(Stored) == sizeof(float)) {
        team_copy(scratch, values, count, streams);
        values = scratch;
      } else {
        for_values(count, [=](Index i) { values[i] = Format::narrow(scratch[i]); });
      }
      if (slice.flat_element == Element::Float32)
        digest.checksum += checksum_of<Format>(values, slice.first + at, count);
    }
    for_tasks(1, [&](Index) { digests[block] = digest; });
  }
};

// Takes only the checksums. It does not use the vector.
struct Checksum {
  const Slice* slices;
  Digest* digests;
  float unscaling;  // See checksum_of().

  void operator()(Index block, float*) const {
    visit_format(slices[block].element, [&](auto format) { run(format, block); });
  }

  template <typename Format>
  void run(Format, Index block) const {
    const Slice slice = slices[block];
    Digest digest;
    for (Index at = 0; slice.tensor != nullptr && at < slice.count; at += kShortStrip) {
      const Index count = min(kShortStrip, slice.count - at);
      const auto* values = static_cast<typename Format::Stored*>(slice.tensor) + slice.first + at;
      prefetch_after(values, count);
      digest.checksum += checksum_of<Format>(values, slice.first + at, count, unscaling);
    }
    for_tasks(1, [&](Index) { digests[block] = digest; });
  }
};

}  // namespace paceline::kernels
