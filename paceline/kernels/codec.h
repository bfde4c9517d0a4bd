#pragma once

#include "paceline/kernels/piece.h"

// These kernels compress pushes and pulls. Their vectors and payloads cover a whole shard.
namespace paceline::kernels {

// The scratch memory of both encoders has a copy of the piece, and then the codec's own floats.
constexpr Index work_floats(const Piece& piece) {
  return count_groups(piece.count(), kStrip) * kStrip;
}

constexpr Index encoder_floats(const Piece& piece) {
  const Index of_codec =
      piece.encoding == Encoding::LowRank ? piece.low_rank().encoder_floats() : piece.columns;
  return work_floats(piece) + max(of_codec, piece.decoder_floats());
}

inline void clear_bytes(Byte* bytes, Index count) {
  for_values(count, [=](Index i) { bytes[i] = 0; });
}

inline void store_floats(const float* values, Index count, Byte* bytes) {
  for_values(count, [=](Index i) { copy_word(bytes + 4 * i, values + i); });
}

// Encodes a gradient. With a residual, Int8 and Int4 encode gradient + residual, and write the
// rounding error to `next_residual`. LowRank is unbiased, so it needs no such feedback.
struct EncodePush {
  const Piece* pieces;
  const float* gradient;
  const float* residual;  // May be null.
  float* next_residual;
  Byte* payload;
  Word seed;
  Byte* failures;  // Output for each block: 1 if its values are too large, or not finite.

  void operator()(Index block, float* scratch) const {
    const Piece piece = pieces[block];
    const float* const values = gradient + piece.first;
    Byte* const bytes = payload + piece.offset;
    bool is_encoded = true;
    if (piece.encoding == Encoding::Float32) {
      store_floats(values, piece.count(), bytes);
    } else if (piece.encoding == Encoding::LowRank) {
      clear_bytes(bytes, piece.size());
      is_encoded = piece.low_rank().encode(random_word(seed, piece.first), values, scratch,
                                           scratch + work_floats(piece), bytes);
    } else {
      is_encoded = quantize(piece, values, scratch, bytes);
    }
    for_tasks(1, [&](Index) { failures[block] = is_encoded ? 0 : 1; });
  }

  bool quantize(const Piece& piece, const float* values, float* scratch, Byte* bytes) const {
    const Index count = piece.count();
    const auto flush = [](float value) { return magnitude(value) < kMinMagnitude ? 0 : value; };
    float* const unsent = residual == nullptr ? scratch : next_residual + piece.first;
    if (residual == nullptr) {
      for_values(count, [=](Index i) { unsent[i] = flush(values[i]); });
    } else if (const float* const earlier = residual + piece.first; is_zero(values, count)) {
      // The server ignores a tensor that has no gradient, so its residual waits for a later step.
      clear_bytes(bytes, piece.size());
      team_copy(earlier, unsent, count, false);
      return true;
    } else {
      for_values(count, [=](Index i) { unsent[i] = flush(values[i] + earlier[i]); });
    }
    clear_bytes(bytes, piece.blocks_offset());
    equilibrate({unsent, piece.rows, piece.columns}, bytes, scratch + work_floats(piece));
    const bool is_encoded = piece.quantizer().encode(
        count, [=](Index i) { return unsent[i]; },
        [=](Index i, float decoded) { unsent[i] -= decoded; }, bytes + piece.blocks_offset());
    if (residual != nullptr) rescale(bytes, piece.columns, 0, count, unsent);
    return is_encoded;
  }

  static bool is_zero(const float* values, Index count) {
    for (Index at = 0; at < count; at += kStrip) {
      if (largest_magnitude(values + at, min(kStrip, count - at)) != 0) return false;
    }
    return true;
  }
};

// Writes base + the decoded difference to `sums`, which may be `base`. A Float32 piece has the
// values themselves. It needs kStrip + Piece::decoder_floats() floats of scratch memory.
struct DecodePull {
  const Piece* pieces;
  const Byte* payload;
  const float* base;
  float* sums;
  bool streams;

  void operator()(Index block, float* scratch) const {
    const Piece piece = pieces[block];
    piece.begin_decoding(payload, scratch + kStrip);
    for (Index at = 0; at < piece.count(); at += kStrip) {
      const Index count = min(kStrip, piece.count() - at);
      const float* const old = base + piece.first + at;
      piece.decode(payload, scratch + kStrip, at, count, scratch);
      if (piece.encoding != Encoding::Float32)
        for_values(count, [=](Index i) { scratch[i] += old[i]; });
      team_copy(scratch, sums + piece.first + at, count, streams);
    }
  }
};

// Encodes weights - view, and changes the view as DecodePull does.
struct EncodePull {
  const Piece* pieces;
  const float* weights;
  float* view;
  Byte* payload;
  Word seed;
  Byte* failures;  // As in EncodePush.

  void operator()(Index block, float* scratch) const {
    const Piece piece = pieces[block];
    const float* const values = weights + piece.first;
    float* const own = view + piece.first;
    Byte* const bytes = payload + piece.offset;
    const auto difference = [=](Index i) { return minus(values[i], own[i]); };
    bool is_encoded = true;
    if (piece.encoding == Encoding::Float32) {
      store_floats(values, piece.count(), bytes);
      team_copy(values, own, piece.count(), false);
    } else if (piece.encoding == Encoding::LowRank) {
      clear_bytes(bytes, piece.size());
      for_values(piece.count(), [=](Index i) { scratch[i] = difference(i); });
      is_encoded = piece.low_rank().encode(random_word(seed, piece.first), scratch, scratch,
                                           scratch + work_floats(piece), bytes);
      DecodePull{pieces, payload, view, view, false}(block, scratch);
    } else {
      const auto add = [=](Index i, float decoded) { own[i] += decoded; };
      is_encoded = piece.quantizer().encode(piece.count(), difference, add, bytes);
    }
    for_tasks(1, [&](Index) { failures[block] = is_encoded ? 0 : 1; });
  }
};

}  // namespace paceline::kernels
