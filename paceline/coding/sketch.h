#pragma once

#include <span>
#include <vector>

#include "paceline/coding/ranks.h"

// The gradient of a linear layer is a sum of one outer product for each input row. With few rows
// its rank is low, and sending the whole matrix wastes the link. Each worker could factor its own
// gradient, but the sum of such factors is not a factor of the sum, so no code could combine them.
namespace paceline::coding {

// Largest estimated relative error at which a rebuilt matrix counts as exact.
inline constexpr double kTolerance = 2e-5;

// The sketch of a gradient G [p, q] is Y = G A and W = B G, with random A [q, columns] and
// B [rows, p]. It is linear in G, so any gradient code can carry it. If the rank of G is at most
// `columns`, then G = Y (B Y)^+ W (Nakatsukasa 2020).
class LayerSketch {
 public:
  LayerSketch(const TensorShape& tensor, const SketchShape& shape, std::uint64_t seed = 1)
      : is_wide_(tensor.columns > tensor.rows), shape_(shape), seed_(seed) {}

  std::size_t size() const { return shape_.size(); }
  std::vector<float> of(std::span<const float> gradient);
  // Adds the sketched matrix to `sum`. False: its rank is too high, and `sum` is unchanged.
  bool rebuild(std::span<const float> sketch, double tolerance, std::span<float> sum);

 private:
  void draw();

  bool is_wide_;
  SketchShape shape_;
  std::uint64_t seed_;
  std::vector<float> right_;  // A, transposed. Both are empty until their first use.
  std::vector<float> left_;   // B
};

}  // namespace paceline::coding
