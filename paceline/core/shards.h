#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"

namespace paceline::core {

// Where a flat vector is cut over servers: as evenly as it goes, [servers + 1]: shard s is from
// cuts[s] to cuts[s + 1]. count: at least `servers`.
std::vector<std::uint64_t> cut_anywhere(std::uint64_t count, std::uint32_t servers);

// The same between tensors, at least one a server, so that a layer's matrix lies whole on one of
// them: a low-rank code sketches matrices. tensors: at least `servers`.
std::vector<std::uint64_t> cut_between(std::span<const Tensor> tensors, std::uint32_t servers);

// What lies from one float of the flat vector up to another, as the servers treat it.
std::vector<ShardPart> parts_in(std::span<const Tensor> tensors, std::uint64_t begin,
                                std::uint64_t end);

// The same for a compressor (algo/compression): each trained matrix. One that is cut leaves pieces
// of rows at the ends. A convolution has a row for each output. All else is in single columns.
std::vector<TensorShape> matrices_in(std::span<const Tensor> tensors, std::uint64_t begin,
                                     std::uint64_t end);

// The tensors in there as matrices, and how many are before them.
struct TensorRange {
  std::vector<TensorShape> tensors;
  std::uint64_t first = 0;
};
// Nothing in it, unless it begins and ends between tensors.
TensorRange tensors_in(std::span<const Tensor> tensors, std::uint64_t begin, std::uint64_t end);

}  // namespace paceline::core
