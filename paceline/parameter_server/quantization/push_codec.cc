#include "paceline/parameter_server/quantization/push_codec.h"

#include <algorithm>

#include "paceline/algo/compression/quantizer.h"
#include "paceline/base/copy.h"

namespace paceline::core::ps {
namespace {

// The first axes of a tensor become rows, and the others columns. Each such split gives every
// channel its own scales, so this takes the split with the fewest scales. A vector is one row.
std::uint64_t matrix_columns(const Tensor& tensor) {
  TensorShape split{1, tensor.size()};
  TensorShape best = split;
  for (const std::uint64_t side : tensor.shape) {
    split = {split.rows * side, split.columns / side};
    if (split.rows + split.columns < best.rows + best.columns) best = split;
  }
  return best.columns;
}

// Returns the first matrix of a tensor's values [from, to). A shard may begin or end within a row.
TensorShape next_matrix(std::uint64_t columns, std::uint64_t from, std::uint64_t to) {
  constexpr std::uint64_t kPieceFloats = 4096 * compression::kBlock;
  constexpr std::uint64_t kMinRows = 128;  // Each matrix pays for its own column scales.
  const std::uint64_t rows = (to - from) / columns;
  if (from % columns != 0 || rows <= 1)
    return {1, std::min({columns - from % columns, to - from, kPieceFloats})};
  return {std::min(rows, std::max(kMinRows, kPieceFloats / columns)), columns};
}

// The next two functions fill `values` from the front of `bytes`, and remove what they have read.
bool read_exact(std::span<const std::byte>& bytes, std::span<std::byte> values) {
  if (bytes.size() < values.size()) return false;
  copy_to(bytes.first(values.size()), values.begin());
  bytes = bytes.subspan(values.size());
  return true;
}

bool read_matrices(Compression type, std::span<const std::byte>& bytes, std::span<float> values) {
  while (!values.empty()) {
    TensorShape shape;
    if (!read_exact(bytes, std::as_writable_bytes(std::span(&shape, 1)))) return false;
    if (shape.rows == 0 || shape.columns == 0) return false;
    if (shape.rows > values.size() / shape.columns) return false;
    const std::size_t size = compression::quantized_size(type, shape);
    if (bytes.size() < size) return false;
    compression::dequantize_matrix(type, shape, bytes.first(size), values.first(shape.size()));
    bytes = bytes.subspan(size);
    values = values.subspan(shape.size());
  }
  return true;
}

}  // namespace

PushCodec::PushCodec(Compression type, std::span<const Tensor> tensors, std::uint64_t begin,
                     std::uint64_t end)
    : type_(type) {
  std::uint64_t at = 0;
  for (const Tensor& tensor : tensors) {
    const std::uint64_t next = at + tensor.size();
    add_pieces(tensor, std::clamp(begin, at, next) - at, std::clamp(end, at, next) - at);
    at = next;
  }
}

void PushCodec::add_pieces(const Tensor& tensor, std::uint64_t from, std::uint64_t to) {
  const bool is_buffer = tensor.kind == TensorKind::Buffer;
  while (from < to) {
    const TensorShape shape = next_matrix(matrix_columns(tensor), from, to);
    const std::size_t size = is_buffer ? shape.size() * sizeof(float)
                                       : sizeof shape + compression::quantized_size(type_, shape);
    pieces_.push_back({{count_, shape.size(), size_, size, is_buffer}, shape});
    from += shape.size();
    count_ += shape.size();
    size_ += size;
  }
}

bool PushCodec::encode(const Piece& piece, std::span<const float> gradient,
                       std::span<const float> residual, std::span<float> next_residual,
                       std::span<std::byte> bytes) const {
  if (piece.is_buffer) {
    copy_to(std::as_bytes(piece.values(gradient)), piece.bytes(bytes).begin());
    return true;
  }
  copy_to(std::as_bytes(std::span(&piece.shape, 1)), piece.bytes(bytes).begin());
  const std::span<std::byte> matrix = piece.bytes(bytes).subspan(sizeof piece.shape);
  // The server ignores a tensor that has no gradient, so its residual waits for a later step.
  if (std::ranges::all_of(piece.values(gradient), [](float value) { return value == 0; })) {
    std::ranges::fill(matrix, std::byte{0});
    copy_to(piece.values(residual), piece.values(next_residual).begin());
    return true;
  }
  return compression::quantize_matrix(type_, piece.shape, piece.values(gradient),
                                      piece.values(residual), piece.values(next_residual), matrix);
}

bool PushCodec::decode(Compression type, std::span<const ShardPart> parts,
                       std::span<const std::byte> bytes, std::span<float> gradient) {
  for (const ShardPart& part : parts) {
    const std::span<float> values = gradient.first(part.count);
    const bool fits = part.kind == TensorKind::Buffer
                          ? read_exact(bytes, std::as_writable_bytes(values))
                          : read_matrices(type, bytes, values);
    if (!fits) return false;
    gradient = gradient.subspan(part.count);
  }
  return bytes.empty();
}

}  // namespace paceline::core::ps
