#include "paceline/parameter_server/quantization/shard_layout.h"

#include <algorithm>

#include "paceline/kernels/codec.h"

namespace paceline::parameter_server {
namespace {

using kernels::Encoding;
using kernels::Piece;

// Returns the shape of the piece that follows `done` values. A shard may begin or end within a row.
TensorShape next_matrix(const ShardPart& part, std::uint64_t done) {
  constexpr std::uint64_t kPieceFloats = 4096 * kernels::kQuantizedBlock;
  constexpr std::uint64_t kMinRows = 128;  // Each matrix pays for its own column scales.
  const std::uint64_t left = part.count - done;
  if (part.columns == 0) return {1, std::min(left, kPieceFloats)};
  const std::uint64_t column = (part.first_column + done) % part.columns;
  const std::uint64_t rows = left / part.columns;
  if (column != 0 || rows <= 1) return {1, std::min({part.columns - column, left, kPieceFloats})};
  return {std::min(rows, std::max(kMinRows, kPieceFloats / part.columns)), part.columns};
}

Piece quantized_piece(Compression type, TensorShape shape, bool has_scales) {
  const Encoding encoding = type == Compression::Int4 ? Encoding::Int4 : Encoding::Int8;
  return {encoding, shape.rows, shape.columns, 0, has_scales};
}

// Int4 is far more precise, so the codec must at least halve a piece's bytes.
Piece low_rank_piece(std::uint32_t rank, TensorShape shape, bool has_scales) {
  constexpr std::uint64_t kMaxBias = 8192;  // A longer vector may be a whole model.
  const bool is_vector = shape.rows == 1;
  Piece piece{Encoding::LowRank, shape.rows, shape.columns, is_vector ? 0 : rank};
  const std::size_t int4_size = quantized_piece(Compression::Int4, shape, false).size();
  if ((is_vector && shape.columns <= kMaxBias) || 2 * piece.size() > int4_size)
    return quantized_piece(Compression::Int4, shape, has_scales);
  piece.has_scales = has_scales && !is_vector;
  return piece;
}

Piece piece_of(CompressionSpec compression, TensorKind kind, TensorShape shape, bool has_scales) {
  if (kind == TensorKind::Buffer) return {Encoding::Float32, shape.rows, shape.columns};
  if (compression.type == Compression::LowRank)
    return low_rank_piece(compression.rank, shape, has_scales);
  return quantized_piece(compression.type, shape, has_scales);
}

}  // namespace

processing::Launch launch_over(std::span<const Piece> pieces) {
  processing::Launch launch{.blocks = pieces.size()};
  for (const Piece& piece : pieces) {
    launch.floats += piece.count();
    launch.scratch_floats = std::max(launch.scratch_floats, kernels::encoder_floats(piece));
  }
  return launch;
}

ShardLayout::ShardLayout(CompressionSpec compression, std::span<const ShardPart> parts,
                         Direction direction) {
  for (const ShardPart& part : parts) {
    if (part.kind == TensorKind::Table) break;
    for (std::uint64_t done = 0; done < part.count;) {
      const TensorShape shape = next_matrix(part, done);
      Piece piece = piece_of(compression, part.kind, shape, direction == Direction::Push);
      piece.first = count;
      piece.offset = size;
      pieces.push_back(piece);
      done += shape.size();
      count += shape.size();
      size += piece.size();
    }
  }
}

}  // namespace paceline::parameter_server
