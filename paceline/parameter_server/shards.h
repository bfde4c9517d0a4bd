#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"

namespace paceline::parameter_server {

// Cuts a flat vector over the servers as evenly as possible, and returns servers + 1 cuts. Shard s
// reaches from cuts[s] to cuts[s + 1]. `count` must be at least `servers`.
std::vector<std::uint64_t> cut_anywhere(std::uint64_t count, std::uint32_t servers);

// Does the same, but moves a cut within a table back to the start of its row. There may be at most
// max_row_shards() servers.
std::vector<std::uint64_t> cut_between_rows(std::span<const Tensor> tensors, std::uint32_t servers);
std::uint64_t max_row_shards(std::span<const Tensor> tensors);
// Returns the last place up to `place` at which a shard may begin.
std::uint64_t row_start(std::span<const Tensor> tensors, std::uint64_t place);

// Counts the floats of [begin, begin + count) that belong to no table.
std::uint64_t dense_count_in(std::span<const Tensor> tensors, std::uint64_t begin,
                             std::uint64_t count);

// Cuts only between tensors, because a low-rank code sketches whole matrices.
// Each server gets at least one tensor, so there must be at least `servers` of them.
std::vector<std::uint64_t> cut_between(std::span<const Tensor> tensors, std::uint32_t servers);

// Returns each tensor's part of [begin, end) in the flat vector. A tensor outside that range has an
// empty part, so an index means the same tensor on all servers.
std::vector<ShardPart> parts_in(std::span<const Tensor> tensors, std::uint64_t begin,
                                std::uint64_t end);

// The result is empty unless the range begins and ends between tensors.
std::vector<TensorShape> tensors_in(std::span<const Tensor> tensors, std::uint64_t begin,
                                    std::uint64_t end);

}  // namespace paceline::parameter_server
