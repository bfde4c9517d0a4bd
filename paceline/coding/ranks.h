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

  // A square sketch leaves out the first values of each row, which follow from the others.
  std::uint64_t omitted() const { return rows == columns ? columns : 0; }
  std::uint64_t size() const { return columns * p + rows * (q - omitted()); }
};

// A smaller saving than a quarter is not worth the computation.
inline bool saves_enough(std::uint64_t floats, const TensorShape& tensor) {
  return 4 * floats <= 3 * tensor.size();
}

// Returns null if the tensor is sent uncompressed: its rank is 0, or a sketch would save too
// little.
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
  return saves_enough(shape.size(), tensor) ? std::optional(shape) : std::nullopt;
}

// How a matrix of low rank is sent.
enum class LowRankForm : std::uint8_t {
  Sketch,         // It is linear, so any code can carry it (sketch.h).
  Decomposition,  // It is shorter, but needs fractional repetition (decomposed_word.h).
};

// Counts the floats of a decomposition that hold its rank and its row indices.
inline std::uint64_t index_count(std::uint64_t rank) { return 1 + rank; }

// Returns the floats that are sent for a matrix of this rank, or null if it is sent uncompressed.
inline std::optional<std::uint64_t> low_rank_size(LowRankForm form, const TensorShape& tensor,
                                                  std::uint64_t rank) {
  if (form == LowRankForm::Sketch) {
    const auto sketch = sketch_shape(tensor, rank);
    return sketch ? std::optional(sketch->size()) : std::nullopt;
  }
  constexpr std::uint64_t kMaxRows = 1U << 24U;  // A float32 holds each smaller index exactly.
  const auto [p, q] = tensor;
  if (rank == 0 || rank >= std::min(p, q) || p > kMaxRows) return std::nullopt;
  const std::uint64_t floats = index_count(rank) + rank * (p + q - rank);
  return saves_enough(floats, tensor) ? std::optional(floats) : std::nullopt;
}

// Keeps the rank of each tensor. A tensor that fails its check is sent uncompressed. After a pause
// it gets twice the rank, for as long as that saves enough.
class RankTracker {
 public:
  static constexpr std::uint64_t kPause = 100;  // steps

  RankTracker(std::span<const TensorShape> tensors, std::uint64_t first_rank,
              LowRankForm form = LowRankForm::Sketch)
      : form_(form) {
    for (const TensorShape& tensor : tensors) layers_.push_back({tensor, first_rank});
  }

  // Returns 0 for a tensor that is sent uncompressed.
  std::vector<std::uint32_t> at(std::uint64_t step) const {
    std::vector<std::uint32_t> ranks;
    for (const Layer& layer : layers_)
      ranks.push_back(has_low_rank(layer, step) ? static_cast<std::uint32_t>(layer.rank) : 0);
    return ranks;
  }

  void fail(std::uint32_t tensor, std::uint64_t step) {
    if (tensor >= layers_.size() || !has_low_rank(layers_[tensor], step)) return;
    layers_[tensor].rank *= 2;
    layers_[tensor].first_step = step + kPause;
  }

 private:
  struct Layer {
    TensorShape shape;
    std::uint64_t rank = 0;
    std::uint64_t first_step = 0;
  };

  bool has_low_rank(const Layer& layer, std::uint64_t step) const {
    return step >= layer.first_step && low_rank_size(form_, layer.shape, layer.rank);
  }

  LowRankForm form_;
  std::vector<Layer> layers_;
};

}  // namespace paceline::coding
