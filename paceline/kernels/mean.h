#pragma once

#include "paceline/kernels/piece.h"
#include "paceline/kernels/vectors.h"

namespace paceline::kernels {

// Consecutive values of a vector. It is one block of a kernel.
struct Range {
  Index first;
  Index count;
};

struct Term {
  const void* values;  // Floats, or the payload of `pieces`.
  float weight = 1;
  const Piece* pieces = nullptr;  // If set, the kernel's range b is that of piece b.
};

// Computes ((w0 g0 + w1 g1) + w2 g2 + ...) / divisor, strip by strip. It adds in the order of the
// terms, so the same gradients give the same bits in every run. Without terms it gives zeros.
//
// Its scratch memory has two strips, and `decoder_floats` for each term.
struct Mean {
  const Term* terms;
  Index term_count;
  float divisor;
  Index decoder_floats;

  constexpr Index scratch_floats() const { return 2 * kStrip + term_count * decoder_floats; }

  void begin(Index block, float* scratch) const {
    for (Index t = 0; t < term_count; ++t) {
      if (terms[t].pieces == nullptr) continue;
      terms[t].pieces[block].begin_decoding(static_cast<const Byte*>(terms[t].values),
                                            scratch + 2 * kStrip + t * decoder_floats);
    }
  }

  // Returns `count` values from index `first` of the vector on. They begin a strip of the block.
  // The caller may overwrite the first strip of the scratch memory.
  const float* read(Index block, Index first, Index count, float* scratch) const {
    if (term_count == 0) for_values(count, [=](Index i) { scratch[i] = 0; });
    for (Index t = 0; t < term_count; ++t) {
      const float* const values = read_term(t, block, first, count, scratch);
      const float weight = terms[t].weight;
      if (term_count == 1 && weight == 1 && divisor == 1) return values;
      if (t == 0) {
        for_values(count, [=](Index i) { scratch[i] = weight * values[i]; });
      } else {
        for_values(count, [=](Index i) { scratch[i] += weight * values[i]; });
      }
    }
    if (divisor != 1) for_values(count, [&](Index i) { scratch[i] /= divisor; });
    return scratch;
  }

  const float* read_term(Index t, Index block, Index first, Index count, float* scratch) const {
    const Term term = terms[t];
    if (term.pieces == nullptr) return static_cast<const float*>(term.values) + first;
    const Piece piece = term.pieces[block];
    piece.decode(static_cast<const Byte*>(term.values), scratch + 2 * kStrip + t * decoder_floats,
                 first - piece.first, count, scratch + kStrip);
    return scratch + kStrip;
  }
};

struct StoreMean {
  Mean mean;
  const Range* ranges;
  float* out;
  bool streams;

  void operator()(Index block, float* scratch) const {
    const Range range = ranges[block];
    mean.begin(block, scratch);
    for (Index at = 0; at < range.count; at += kStrip) {
      const Index count = min(kStrip, range.count - at);
      team_copy(mean.read(block, range.first + at, count, scratch), out + range.first + at, count,
                streams);
    }
  }
};

// Computes w0 g0 + w1 g1 + ... of vectors in bfloat16. It adds in float32, in the order of the
// terms, and rounds once. It has the blocks of vectors.h, and needs kShortStrip floats of scratch
// memory.
struct StoreBFloat16Mean {
  const Term* terms;  // At least one, without pieces.
  Index term_count;
  Half* out;
  Index count;

  void operator()(Index block, float* scratch) const {
    const Index end = min((block + 1) * kBlockFloats, count);
    for (Index at = block * kBlockFloats; at < end; at += kShortStrip) {
      const Index length = min(kShortStrip, end - at);
      for (Index t = 0; t < term_count; ++t) {
        const Half* const values = static_cast<const Half*>(terms[t].values) + at;
        const float weight = terms[t].weight;
        prefetch_after(values, length);
        if (t == 0) {
          for_values(length, [=](Index i) { scratch[i] = weight * from_bfloat16(values[i]); });
        } else {
          for_values(length, [=](Index i) { scratch[i] += weight * from_bfloat16(values[i]); });
        }
      }
      Half* const mean = out + at;
      for_values(length, [=](Index i) { mean[i] = to_bfloat16(scratch[i]); });
    }
  }
};

// Takes the squared norm of each block of the mean. It is finite if all the block's values are.
struct MeasureMean {
  Mean mean;
  const Range* ranges;
  double* squares;

  void operator()(Index block, float* scratch) const {
    const Range range = ranges[block];
    mean.begin(block, scratch);
    double sum = 0;
    for (Index at = 0; at < range.count; at += kStrip) {
      const Index count = min(kStrip, range.count - at);
      sum += squares_of(mean.read(block, range.first + at, count, scratch), count);
    }
    for_tasks(1, [&](Index) { squares[block] = sum; });
  }
};

}  // namespace paceline::kernels
