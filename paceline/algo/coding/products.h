#pragma once

#include <cstddef>

namespace paceline::coding {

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
};

// Adds left times right to `out`. Unlike Eigen, it chooses its vector instructions at run time,
// and gives the same bits on all machines.
void add_product(MatrixView<const float> left, MatrixView<const float> right,
                 MatrixView<float> out);

}  // namespace paceline::coding
