#pragma once

#include <algorithm>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

namespace paceline {

// A tensor viewed as a row-major matrix. Biases, norms and convolutions have one column.
struct TensorShape {
  std::uint64_t rows = 0;
  std::uint64_t columns = 1;
  std::uint64_t size() const { return rows * columns; }
  bool operator==(const TensorShape&) const = default;
};

// How the servers treat a tensor.
enum class TensorKind : std::uint8_t {
  Trained,  // The optimizer updates it.
  Buffer,   // Workers change it, as with running statistics. Servers average it by samples.
  Frozen,   // It never changes.
  // The optimizer updates only the rows that have a gradient, as in an embedding. Tables come last
  // in the flat vector, and all other tensors are called dense (ADR 34).
  Table,
};

constexpr bool is_trained(TensorKind kind) {
  return kind == TensorKind::Trained || kind == TensorKind::Table;
}

inline constexpr std::uint64_t kMaxTableRows = (std::uint64_t{1} << 31U) - 1;

// One tensor in the flat parameter vector, which holds only float32.
struct Tensor {
  // The name in PyTorch's state_dict(), such as "conv1.weight".
  std::string name;
  std::vector<std::uint64_t> shape;  // Empty for a scalar.
  TensorKind kind = TensorKind::Trained;
  // The safetensors type in a saved model.
  std::string saved_as = "F32";
  std::vector<std::string> aliases;  // Other names of a tied tensor.
  // The tensors of one group share an optimizer config.
  std::uint32_t group = 0;

  std::uint64_t size() const {
    std::uint64_t size = 1;
    for (const std::uint64_t side : shape) size *= side;
    return size;
  }
  std::uint64_t row_size() const { return shape.empty() ? 1 : size() / shape.front(); }
  // A low-rank code treats only trained tensors of two dimensions as matrices.
  TensorShape matrix() const {
    if (kind == TensorKind::Trained && shape.size() == 2) return {shape[0], shape[1]};
    return {size()};
  }
  bool operator==(const Tensor&) const = default;
};

// The codec bounds a peer's tensors and their number, so their sum cannot overflow.
inline std::uint64_t float_count(std::span<const Tensor> tensors) {
  std::uint64_t count = 0;
  for (const Tensor& tensor : tensors) count += tensor.size();
  return count;
}

inline bool has_tables(std::span<const Tensor> tensors) {
  return std::ranges::find(tensors, TensorKind::Table, &Tensor::kind) != tensors.end();
}

// Counts the floats in front of the first table.
inline std::uint64_t dense_count(std::span<const Tensor> tensors) {
  return float_count(
      {tensors.begin(), std::ranges::find(tensors, TensorKind::Table, &Tensor::kind)});
}

// The servers treat all values in one part of a shard alike.
struct ShardPart {
  std::uint64_t count = 0;
  TensorKind kind = TensorKind::Trained;
  std::uint32_t group = 0;
  // The tensor as a matrix, for compression. Both are 0 for a vector and for an empty part. The
  // part of a table has whole rows.
  std::uint64_t columns = 0;
  std::uint64_t first_column = 0;  // Column of the part's first value.
  bool operator==(const ShardPart&) const = default;
};

// Encoding of a vector on a link (compression). Lockstep uses BFloat16 and Sparse, and the
// parameter server uses Int8, Int4 and LowRank.
enum class Compression : std::uint8_t { Float32, BFloat16, Sparse, Int8, Int4, LowRank };

constexpr bool is_quantized(Compression compression) { return compression >= Compression::Int8; }

// A compression with its option, such as `lowrank:4`.
struct CompressionSpec {
  static constexpr std::uint32_t kDefaultRank = 4;
  static constexpr std::uint32_t kMaxRank = 64;

  Compression type = Compression::Float32;
  std::uint32_t rank = 0;  // Rank of the factors of LowRank. Other types ignore it.
  bool operator==(const CompressionSpec&) const = default;
};

}  // namespace paceline
