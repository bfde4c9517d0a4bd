#pragma once

#include <cstdint>
#include <string>
#include <vector>

namespace paceline {

// One tensor as a matrix of rows x columns, row-major. columns 1: whatever has no rows and columns
// of its own: biases, norms, convolutions.
struct TensorShape {
  std::uint64_t rows = 0;
  std::uint64_t columns = 1;
  std::uint64_t size() const { return rows * columns; }
  bool operator==(const TensorShape&) const = default;
};

// How much of a matrix a sketch of it holds: so many columns and rows of it, mixed
// (algo/coding/ranks.h). None: nothing.
struct Ranks {
  std::uint32_t columns = 0;
  std::uint32_t rows = 0;
  bool operator==(const Ranks&) const = default;
};

// What the servers do with a tensor.
enum class TensorKind : std::uint8_t {
  Trained,  // the optimizer moves it
  Buffer,   // each worker changes it while it computes: running statistics. Averaged by samples
  Frozen,   // nobody changes it
};

// One tensor of a model, as it lies in the flat vector that travels. All numbers travel as float32.
struct Tensor {
  std::string name;                  // "conv1.weight", as PyTorch's state_dict() has it
  std::vector<std::uint64_t> shape;  // {}: one number
  TensorKind kind = TensorKind::Trained;
  std::string saved_as = "F32";      // its type in a saved model, as safetensors spells it
  std::vector<std::string> aliases;  // further names of the same (tied) tensor
  std::uint32_t group = 0;           // of parameters that share an update rule

  std::uint64_t size() const {
    std::uint64_t size = 1;
    for (const std::uint64_t side : shape) size *= side;
    return size;
  }
  // Only what is trained and has two dimensions is a matrix to a low-rank code.
  TensorShape matrix() const {
    if (kind == TensorKind::Trained && shape.size() == 2) return {shape[0], shape[1]};
    return {size()};
  }
  bool operator==(const Tensor&) const = default;
};

// A run of numbers of a shard that the servers treat alike.
struct ShardPart {
  std::uint64_t count = 0;
  TensorKind kind = TensorKind::Trained;
  std::uint32_t group = 0;  // as Tensor
  bool operator==(const ShardPart&) const = default;
};

// How pushes and parameters are encoded on the wire (algo/compression).
enum class Compression : std::uint8_t { Float32, BFloat16, Int8, LowRank };

}  // namespace paceline
