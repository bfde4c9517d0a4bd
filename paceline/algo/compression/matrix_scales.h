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

// Writes the scales, and divides the values by them. The largest magnitude stays the same.
void equilibrate(TensorShape shape, std::span<float> values, std::span<std::byte> scales);
// Multiplies the values by the scales, which undoes equilibrate().
void rescale(TensorShape shape, std::span<const std::byte> scales, std::span<float> values);

}  // namespace paceline::compression
