#pragma once

#include <cstddef>
#include <span>

#include "paceline/base/instruction_set.h"
#include "paceline/base/matrix_view.h"

// Unlike Eigen, these functions choose their vector instructions at run time. They never fuse a
// multiplication with an addition, so all instruction sets give the same bits.
namespace paceline::coding {

// Adds left times right to `out`.
void add_product(MatrixView<const float> left, MatrixView<const float> right, MatrixView<float> out,
                 InstructionSet set = supported_instruction_sets().back());

// Number of terms that a product in double precision adds up in float32.
inline constexpr std::size_t kFloatTerms = 16;

// Adds left times right to `out`, without the rounding errors of long sums in float32. It sums
// kFloatTerms terms at a time in float32, and adds each of these sums to `out`.
void add_product(MatrixView<const float> left, MatrixView<const float> right,
                 MatrixView<double> out, InstructionSet set = supported_instruction_sets().back());

// Returns the Euclidean norm. It computes in double precision, because the squares of tiny or huge
// gradients do not fit into float32.
double norm_in_double(std::span<const float> values);

}  // namespace paceline::coding
