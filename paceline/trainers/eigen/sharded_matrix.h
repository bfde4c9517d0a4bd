#pragma once

#include <algorithm>
#include <cstddef>
#include <span>
#include <type_traits>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/matrix_view.h"

namespace paceline::trainers {

// A row-major matrix within a flat vector whose shards may be cut anywhere. It lets a layer compute
// in the worker's own memory. A copy of a wide layer would take as long as a small batch.
template <typename T>
struct ShardedMatrix {
  std::span<const std::span<T>> shards;
  std::size_t offset;  // in the flat vector
  std::size_t rows;
  std::size_t columns;

  // Calls visit(first_row, block) for blocks of whole rows, from top to bottom. If a block spans
  // several shards, `visit` gets a copy, and its changes are copied back.
  template <typename Visit>
  void for_each_block(const Visit& visit) const {
    for (std::size_t row = 0; row < rows;) {
      const std::size_t begin = offset + row * columns;
      const std::span<T> rest = rest_of_shard(begin);
      const std::size_t count = rows * columns < kMinSplitSize
                                    ? rows
                                    : std::clamp<std::size_t>(rest.size() / columns, 1, rows - row);
      if (count * columns <= rest.size()) {
        visit(row, MatrixView<T>{rest.data(), count, columns});
      } else {
        std::vector<float> copy = read(begin, count * columns);
        visit(row, MatrixView<T>{copy.data(), count, columns});
        if constexpr (!std::is_const_v<T>) write(begin, copy);
      }
      row += count;
    }
  }

 private:
  // A matrix with fewer floats is one block, because a copy costs less than further products.
  static constexpr std::size_t kMinSplitSize = 1U << 15U;

  std::vector<float> read(std::size_t begin, std::size_t size) const {
    std::vector<float> values;
    while (values.size() < size) {
      const std::span<T> rest = rest_of_shard(begin + values.size());
      const std::span<T> part = rest.first(std::min(rest.size(), size - values.size()));
      values.insert(values.end(), part.begin(), part.end());
    }
    return values;
  }

  void write(std::size_t begin, std::span<const float> values) const {
    for (std::size_t done = 0; done < values.size();) {
      const std::span<T> rest = rest_of_shard(begin + done);
      const std::size_t count = std::min(rest.size(), values.size() - done);
      std::copy_n(&values[done], count, rest.data());
      done += count;
    }
  }

  std::span<T> rest_of_shard(std::size_t index) const {
    for (std::size_t i = 0;; ++i) {
      PACELINE_CHECK(i < shards.size(), "the shards hold the matrix");
      if (index < shards[i].size()) return shards[i].subspan(index);
      index -= shards[i].size();
    }
  }
};

}  // namespace paceline::trainers
