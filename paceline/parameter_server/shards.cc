#include "paceline/parameter_server/shards.h"

#include <algorithm>

#include "paceline/base/check.h"

namespace paceline::parameter_server {
namespace {

// The first axes of a tensor become rows, and the others columns. This takes the split with the
// shortest sides, which has the fewest scales and the smallest factors. A vector has 0 columns.
std::uint64_t matrix_columns(const Tensor& tensor) {
  TensorShape split{1, tensor.size()};
  TensorShape best = split;
  for (const std::uint64_t side : tensor.shape) {
    split = {split.rows * side, split.columns / side};
    if (split.rows + split.columns < best.rows + best.columns) best = split;
  }
  return best.rows > 1 ? best.columns : 0;
}

}  // namespace

std::vector<std::uint64_t> cut_anywhere(std::uint64_t count, std::uint32_t servers) {
  std::vector<std::uint64_t> cuts;
  for (std::uint32_t s = 0; s <= servers; ++s) cuts.push_back(count * s / servers);
  return cuts;
}

std::vector<std::uint64_t> cut_between_rows(std::span<const Tensor> tensors,
                                            std::uint32_t servers) {
  std::vector<std::uint64_t> cuts = cut_anywhere(float_count(tensors), servers);
  for (std::uint64_t& cut : cuts) cut = row_start(tensors, cut);
  return cuts;
}

// Even cuts are then at least a row apart, so no shard is empty.
std::uint64_t max_row_shards(std::span<const Tensor> tensors) {
  std::uint64_t longest_row = 1;
  for (const Tensor& tensor : tensors) {
    if (tensor.kind == TensorKind::Table) longest_row = std::max(longest_row, tensor.row_size());
  }
  return float_count(tensors) / longest_row;
}

std::uint64_t row_start(std::span<const Tensor> tensors, std::uint64_t place) {
  std::uint64_t offset = place;
  for (const Tensor& tensor : tensors) {
    if (offset < tensor.size())
      return tensor.kind == TensorKind::Table ? place - offset % tensor.row_size() : place;
    offset -= tensor.size();
  }
  return place;
}

std::uint64_t dense_count_in(std::span<const Tensor> tensors, std::uint64_t begin,
                             std::uint64_t count) {
  return std::clamp(dense_count(tensors), begin, begin + count) - begin;
}

std::vector<std::uint64_t> cut_between(std::span<const Tensor> tensors, std::uint32_t servers) {
  PACELINE_CHECK(tensors.size() >= servers, "a tensor for each server");
  std::vector<std::uint64_t> ends{0};  // [i]: where the first i tensors end
  for (const Tensor& tensor : tensors) ends.push_back(ends.back() + tensor.size());
  const std::vector<std::uint64_t> even = cut_anywhere(ends.back(), servers);
  std::vector<std::uint64_t> cuts{0};
  std::size_t at = 0;
  for (std::uint32_t s = 1; s < servers; ++s) {
    const std::size_t min_end = at + 1;
    const std::size_t max_end = tensors.size() - (servers - s);
    const auto above = std::ranges::lower_bound(ends, even[s]);
    at = static_cast<std::size_t>(above - ends.begin());
    if (at > 0 && even[s] - ends[at - 1] < ends[at] - even[s]) --at;  // the nearer one
    at = std::clamp(at, min_end, max_end);
    cuts.push_back(ends[at]);
  }
  cuts.push_back(ends.back());
  return cuts;
}

std::vector<ShardPart> parts_in(std::span<const Tensor> tensors, std::uint64_t begin,
                                std::uint64_t end) {
  std::vector<ShardPart> parts;
  std::uint64_t at = 0;
  for (const Tensor& tensor : tensors) {
    const std::uint64_t from = std::max(at, begin);
    const std::uint64_t to = std::min(at + tensor.size(), end);
    ShardPart part{to - std::min(from, to), tensor.kind, tensor.group};
    if (part.count > 0)
      part.columns = tensor.kind == TensorKind::Table ? tensor.row_size() : matrix_columns(tensor);
    if (part.columns > 0) part.first_column = (from - at) % part.columns;
    parts.push_back(part);
    at += tensor.size();
  }
  return parts;
}

std::vector<TensorShape> tensors_in(std::span<const Tensor> tensors, std::uint64_t begin,
                                    std::uint64_t end) {
  std::vector<TensorShape> range;
  std::uint64_t at = 0;
  for (const Tensor& tensor : tensors) {
    const std::uint64_t next = at + tensor.size();
    if (at < begin) {
      if (next > begin) return {};
    } else if (at < end) {
      if (next > end) return {};
      range.push_back(tensor.matrix());
    }
    at = next;
  }
  return range;
}

}  // namespace paceline::parameter_server
