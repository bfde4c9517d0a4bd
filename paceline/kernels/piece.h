#pragma once

#include "paceline/kernels/low_rank.h"

namespace paceline::kernels {

enum class Encoding : Word { Float32, Int8, Int4, LowRank };

// Consecutive values of one tensor that are encoded together, as a matrix. A piece is short, so it
// stays in the cache, and a push can leave piece by piece. It is one block of a kernel.
//
// The bytes of Int8 and Int4 are the scales, if the piece has them, and then the quantized blocks.
struct Piece {
  Encoding encoding = Encoding::Float32;
  Index rows = 0;
  Index columns = 0;
  Index rank = 0;           // Of LowRank.
  bool has_scales = false;  // See scales.h.
  Index first = 0;          // Place in the shard, in floats.
  Index offset = 0;         // Place in the payload, in bytes.

  constexpr Index count() const { return rows * columns; }
  constexpr LowRank low_rank() const { return {rows, columns, rank, has_scales}; }
  constexpr Quantizer quantizer() const { return {encoding == Encoding::Int4 ? 4U : 8U}; }
  constexpr Index blocks_offset() const { return has_scales ? scales_size(rows, columns) : 0; }

  constexpr Index size() const {  // bytes
    if (encoding == Encoding::Float32) return count() * sizeof(float);
    if (encoding == Encoding::LowRank) return low_rank().size();
    return blocks_offset() + quantizer().size(count());
  }

  // Scratch memory, padded to whole cache lines.
  constexpr Index decoder_floats() const {
    return encoding == Encoding::LowRank ? count_groups(low_rank().decoder_floats(), 16) * 16 : 0;
  }

  // Prepares the scratch memory for decode(). Both take the whole payload, with any bytes.
  void begin_decoding(const Byte* payload, float* scratch) const {
    if (encoding == Encoding::LowRank) low_rank().begin_decoding(payload + offset, scratch);
  }

  // Writes `length` values from index `at` of the piece on, which is a multiple of kStrip.
  void decode(const Byte* payload, float* scratch, Index at, Index length, float* values) const {
    const Byte* const bytes = payload + offset;
    if (encoding == Encoding::LowRank) return low_rank().decode(bytes, scratch, at, length, values);
    if (encoding == Encoding::Float32) {
      const Byte* const from = bytes + at * sizeof(float);
      return for_values(length, [=](Index i) { copy_word(values + i, from + 4 * i); });
    }
    quantizer().decode(bytes + blocks_offset() + quantizer().size(at), length, values);
    if (has_scales) rescale(bytes, columns, at, length, values);
  }
};

}  // namespace paceline::kernels
