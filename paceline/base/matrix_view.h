#pragma once

#include <algorithm>
#include <cstddef>

namespace paceline {

template <typename T>
struct MatrixView {
  T* data;
  std::size_t rows;
  std::size_t columns;
  std::size_t row_stride = columns;
  std::size_t column_stride = 1;

  T& at(std::size_t row, std::size_t column) const {
    return data[row * row_stride + column * column_stride];
  }
  MatrixView transposed() const { return {data, columns, rows, column_stride, row_stride}; }
  // The block is smaller if the matrix ends before it.
  MatrixView block(std::size_t row, std::size_t column, std::size_t max_rows,
                   std::size_t max_columns) const {
    return {&at(row, column), std::min(max_rows, rows - row),
            std::min(max_columns, columns - column), row_stride, column_stride};
  }
};

}  // namespace paceline
