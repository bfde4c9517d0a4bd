#include "paceline/coding/products.h"

#include <algorithm>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::coding {
namespace products_test {

struct Size {
  std::size_t rows, depth, columns;
};

template <typename T>
std::vector<T> noise(std::size_t size, Rng& rng) {
  std::vector<T> values(size);
  for (T& value : values) value = static_cast<T>(2 * rng.unit() - 1);
  return values;
}

template <typename Sum>
void add_by_definition(MatrixView<const float> left, MatrixView<const float> right,
                       MatrixView<Sum> out, std::size_t terms) {
  for (std::size_t i = 0; i < out.rows; ++i) {
    for (std::size_t j = 0; j < out.columns; ++j) {
      for (std::size_t first = 0; first < left.columns; first += terms) {
        float sum = 0;
        for (std::size_t k = first; k < std::min(first + terms, left.columns); ++k) {
          const float product = left.at(i, k) * right.at(k, j);
          sum += product;
        }
        out.at(i, j) += Sum{sum};
      }
    }
  }
}

template <typename T>
MatrixView<T> view_of(T* data, std::size_t rows, std::size_t columns, bool is_transposed) {
  if (is_transposed) return MatrixView<T>{data, columns, rows}.transposed();
  return {data, rows, columns};
}

template <typename Sum>
void expect_bits_of_definition(const Size& size, std::size_t terms) {
  const auto [rows, depth, columns] = size;
  Rng rng(1);
  const std::vector<float> left_values = noise<float>(rows * depth, rng);
  const std::vector<float> right_values = noise<float>(depth * columns, rng);
  const std::vector<Sum> before = noise<Sum>(rows * columns, rng);
  for (const bool is_transposed : {false, true}) {
    const auto left = view_of(left_values.data(), rows, depth, is_transposed);
    const auto right = view_of(right_values.data(), depth, columns, is_transposed);
    std::vector<Sum> want = before;
    add_by_definition(left, right, view_of(want.data(), rows, columns, is_transposed), terms);
    for (const InstructionSet set : supported_instruction_sets()) {
      std::vector<Sum> have = before;
      add_product(left, right, view_of(have.data(), rows, columns, is_transposed), set);
      EXPECT_TRUE(have == want) << "set " << static_cast<int>(set) << ", " << rows << " x " << depth
                                << " x " << columns;
    }
  }
}

// The shapes end before, at and after the edges of tiles and blocks.
TEST(Products, EachInstructionSetGivesTheBitsOfTheDefinition) {
  for (const Size size : {Size{1, 1, 1}, Size{8, 16, 32}, Size{11, 96, 37}, Size{3, 5, 700}}) {
    expect_bits_of_definition<float>(size, size.depth);
    expect_bits_of_definition<double>(size, kFloatTerms);
  }
  expect_bits_of_definition<double>({9, 200, 17}, kFloatTerms);
  expect_bits_of_definition<double>({33, 530, 3}, kFloatTerms);
}

TEST(Products, TheNormCountsEachValueAndDoesNotOverflow) {
  for (const float value : {0x1p-100F, 0x1p100F})
    EXPECT_EQ(norm_in_double(std::vector(100, value)), 10 * double{value});
}

}  // namespace products_test
}  // namespace paceline::coding
