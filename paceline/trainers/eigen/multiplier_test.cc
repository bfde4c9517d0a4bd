#include "paceline/trainers/eigen/multiplier.h"

#include <cmath>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::trainers {
namespace multiplier_test {

using Mode = Multiplier::Mode;

// Returns whether the set rounds a * b + c only once. Avx2, Avx512 and NEON do.
bool has_fused_multiply_add([[maybe_unused]] InstructionSet set) {
#ifdef __aarch64__
  return true;
#else
  return set != InstructionSet::Baseline;
#endif
}

std::vector<float> noise(std::size_t rows, std::size_t stride, Rng& rng) {
  std::vector<float> values(rows * stride);
  for (float& value : values) value = static_cast<float>(2 * rng.unit() - 1);
  return values;
}

MatrixView<const float> factor(std::vector<float>& memory, std::size_t rows, std::size_t columns,
                               bool is_transposed, Rng& rng) {
  if (is_transposed) return factor(memory, columns, rows, false, rng).transposed();
  memory = noise(rows, columns + 1, rng);
  memory.pop_back();
  return {memory.data(), rows, columns, columns + 1};
}

void multiply_by_definition(MatrixView<const float> left, MatrixView<const float> right,
                            MatrixView<float> out, Mode mode, bool is_fused) {
  for (std::size_t i = 0; i < out.rows; ++i) {
    for (std::size_t j = 0; j < out.columns; ++j) {
      float sum = mode == Mode::Add ? out.at(i, j) : 0;
      for (std::size_t k = 0; k < left.columns; ++k) {
        const float product = left.at(i, k) * right.at(k, j);
        sum = is_fused ? std::fma(left.at(i, k), right.at(k, j), sum) : sum + product;
      }
      out.at(i, j) = sum;
    }
  }
}

// The shapes end before, at and after the edges of vectors, tiles and blocks.
TEST(Multiplier, EachInstructionSetGivesTheBitsOfTheDefinition) {
  struct Size {
    std::size_t rows, depth, columns;
  };
  Rng rng(1);
  for (const InstructionSet set : supported_instruction_sets()) {
    Multiplier multiplier(set);
    for (const auto [rows, depth, columns] :
         {Size{1, 1, 1}, Size{3, 2, 5}, Size{8, 4, 96}, Size{23, 7, 31}, Size{9, 515, 37},
          Size{13, 5, 389}, Size{2, 258, 197}, Size{17, 256, 1}}) {
      for (unsigned variant = 0; variant < 8; ++variant) {
        std::vector<float> left_memory;
        std::vector<float> right_memory;
        const auto left = factor(left_memory, rows, depth, (variant & 1U) != 0, rng);
        const auto right = factor(right_memory, depth, columns, (variant & 2U) != 0, rng);
        const Mode mode = (variant & 4U) != 0 ? Mode::Add : Mode::Assign;
        std::vector<float> have = noise(rows + 1, columns + 3, rng);
        std::vector<float> want = have;
        multiplier.multiply(left, right, {have.data(), rows, columns, columns + 3}, mode);
        multiply_by_definition(left, right, {want.data(), rows, columns, columns + 3}, mode,
                               has_fused_multiply_add(set));
        ASSERT_EQ(have, want) << "set " << static_cast<int>(set) << ", variant " << variant << ", "
                              << rows << " x " << depth << " x " << columns;
      }
    }
  }
}

}  // namespace multiplier_test
}  // namespace paceline::trainers
