#pragma once

#include <cstddef>
#include <span>

#include "paceline/base/tensor.h"

// Equilibration of a matrix: each column, and then each row, is divided by its largest magnitude.
//
// An input that is 1,000 times as large as the others makes one column of the gradient that large.
// In a block with that column, the other values would round to zero. Error feedback would deliver
// them in rare bursts, which inflate Adam's second moment, and those weights would hardly learn.
//
// `scales` has one byte for each column, and then one for each row. A byte stands for a factor
// between 2^-32 and 1, with eight steps for each power of two. Any bytes are valid.
namespace paceline::compression {

// Bytes of the scales, padded to whole floats.
constexpr std::size_t scales_size(TensorShape shape) {
  return (shape.rows + shape.columns + sizeof(float) - 1) / sizeof(float) * sizeof(float);
}

// Writes the scales, and divides the values by them. The largest magnitude stays the same.
void equilibrate(TensorShape shape, std::span<float> values, std::span<std::byte> scales);
// Does the same, but gives the rows and columns about equal norms (Sinkhorn and Knopp 1967). That
// suits a codec whose noise follows the norm. The magnitudes must not be far above 1.
void equilibrate_norms(TensorShape shape, std::span<float> values, std::span<std::byte> scales);
// Multiplies the values by the scales, which undoes both functions.
void rescale(TensorShape shape, std::span<const std::byte> scales, std::span<float> values);

}  // namespace paceline::compression
