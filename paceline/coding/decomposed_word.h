#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/coding/code.h"
#include "paceline/coding/ranks.h"

// Under fractional repetition the decoder takes one payload of each group, and mixes none. So a
// payload need not be linear in the gradient, and needs no margin as a sketch does. A decomposed
// word holds one of these for each tensor [p, q], all in float32:
//
//   -1, the p q floats                                       a tensor that is sent uncompressed
//   R, R row indices, the rows [R, q], weights [p - R, R]    a decomposition (interpolative.h)
namespace paceline::coding {

// Returns Decomposition for `frc`, and for `grouped` with d = s + 1, if s is at least 1.
LowRankForm form_under(const GradientCode& code);

// Returns the word of `gradient`, which holds the tensors one after the other. `ranks` has the
// highest rank of each. The function rebuilds each matrix as the decoder will. A tensor is
// sent uncompressed if its relative error exceeds kTolerance, or if low_rank_size() refuses its
// rank.
std::vector<float> decompose(std::span<const float> gradient, std::span<const TensorShape> tensors,
                             std::span<const std::uint32_t> ranks);

// Fails unless `word` fits the tensors and gives finite values. Anybody may have written it.
Status check_decomposed(std::span<const float> word, std::span<const TensorShape> tensors);

// Writes the sum over all partitions into `sum`, which has the size of all tensors. `words` follow
// the order of the survivors. Returns the tensors that were sent uncompressed in a word of the sum.
// Fails if the survivors are too few, a word is invalid, or the code has another form.
Result<std::vector<std::uint32_t>> decode_decomposed(GradientCode& code, Survivors survivors,
                                                     std::span<const std::span<const float>> words,
                                                     std::span<const TensorShape> tensors,
                                                     std::span<float> sum);

}  // namespace paceline::coding
