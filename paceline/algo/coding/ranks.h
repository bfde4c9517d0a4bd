#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"

namespace paceline::coding {

enum class SketchKind : std::uint8_t {
  Oversampled,  // Spare rows and columns damp rounding errors, and check the result.
  Square,       // It reaches the lower bound, but has no check, and may amplify rounding a lot.
};

// The sketch of a matrix [p, q] with p >= q has mixtures of its columns and of its rows. A wide
// matrix counts as its transpose.
struct SketchShape {
  std::uint64_t p = 0;
  std::uint64_t q = 0;
  std::uint64_t columns = 0;
  std::uint64_t rows = 0;

  // A square sketch leaves out the first numbers of each row, which follow from the others.
  std::uint64_t omitted() const { return rows == columns ? columns : 0; }
  std::uint64_t size() const { return columns * p + rows * (q - omitted()); }
};

// Returns null if the tensor travels plainly: its rank is 0, or a sketch would save too little.
inline std::optional<SketchShape> sketch_shape(const TensorShape& tensor, std::uint64_t rank,
                                               SketchKind kind = SketchKind::Oversampled) {
  const auto [q, p] = std::minmax(tensor.rows, tensor.columns);
  if (rank == 0 || rank >= q) return std::nullopt;
  if (kind == SketchKind::Square) return SketchShape{p, q, rank, rank};
  // Small ranks need more than an eighth to spare. At rank 16, real gradients sometimes fail the
  // check with two spare columns.
  const std::uint64_t columns =
      rank + std::max(std::clamp<std::uint64_t>(rank / 4, 2, 4), rank / 8);
  const SketchShape shape{p, q, columns, columns + std::max<std::uint64_t>(4, rank / 8)};
  return 4 * shape.size() <= 3 * tensor.size() ? std::optional(shape) : std::nullopt;
}

// Keeps the rank of each tensor. A tensor whose sketch fails its check travels plainly. After a
// pause it gets twice the rank, for as long as a sketch pays.
class RankTracker {
 public:
  static constexpr std::uint64_t kPause = 100;  // steps

  RankTracker(std::span<const TensorShape> tensors, std::uint64_t first_rank) {
    for (const TensorShape& tensor : tensors) layers_.push_back({tensor, first_rank});
  }

  // Returns 0 for a tensor that travels plainly.
  std::vector<std::uint32_t> at(std::uint64_t step) const {
    std::vector<std::uint32_t> ranks;
    for (const Layer& layer : layers_)
      ranks.push_back(layer.is_sketched(step) ? static_cast<std::uint32_t>(layer.rank) : 0);
    return ranks;
  }

  void fail(std::uint32_t tensor, std::uint64_t step) {
    if (tensor >= layers_.size() || !layers_[tensor].is_sketched(step)) return;
    layers_[tensor].rank *= 2;
    layers_[tensor].first_step = step + kPause;
  }

 private:
  struct Layer {
    TensorShape shape;
    std::uint64_t rank = 0;
    std::uint64_t first_step = 0;

    bool is_sketched(std::uint64_t step) const {
      return step >= first_step && sketch_shape(shape, rank);
    }
  };

  std::vector<Layer> layers_;
};

}  // namespace paceline::coding
