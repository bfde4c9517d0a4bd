#include "paceline/coding/products.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <vector>

#include "paceline/base/vector_clones.h"

// The blocking follows Goto and van de Geijn 2008. A tile of the result stays in the registers, and
// a block of the right factor stays in the cache.
namespace paceline::coding {
namespace {

using Factor = MatrixView<const float>;
using Float4 [[gnu::vector_size(16)]] = float;
using Float8 [[gnu::vector_size(32)]] = float;
using Float16 [[gnu::vector_size(64)]] = float;

constexpr std::size_t kPanelColumns = 16;
constexpr std::size_t kBlockFloats = 1U << 16U;

// It fills one cache line, so that no vector lies in two of them.
struct alignas(64) PanelRow {
  float values[kPanelColumns];
};

// The work of one call of a kernel.
template <typename Sum>
struct Block {
  Factor left;
  const PanelRow* panels;  // [out.columns / kPanelColumns, left.columns]
  MatrixView<Sum> out;
  std::size_t terms;  // Length of a sum in float32.
};

template <typename Sum>
[[gnu::always_inline]] inline void add_to_row(const PanelRow& sums, const MatrixView<Sum>& out,
                                              std::size_t row) {
  if (out.columns == kPanelColumns && out.column_stride == 1) {
    Sum* const to = &out.at(row, 0);
#pragma GCC unroll 1  // GCC would unroll this loop instead of vectorizing it.
    for (std::size_t j = 0; j < kPanelColumns; ++j) to[j] += Sum{sums.values[j]};
  } else {
    for (std::size_t j = 0; j < out.columns; ++j) out.at(row, j) += Sum{sums.values[j]};
  }
}

// `panel` has left.columns rows, and `out` has at most kRows. The loops are unrolled, so that the
// sums stay in the registers.
template <typename Vector, std::size_t kRows, typename Sum>
[[gnu::always_inline]] inline void add_tile(const Factor& left, const PanelRow* panel,
                                            const MatrixView<Sum>& out) {
  constexpr std::size_t kLanes = sizeof(Vector) / sizeof(float);
  constexpr std::size_t kVectors = kPanelColumns / kLanes;
  const float* left_rows[kRows];
  for (std::size_t i = 0; i < kRows; ++i) left_rows[i] = &left.at(std::min(i, left.rows - 1), 0);
  Vector sums[kRows * kVectors] = {};
  for (std::size_t k = 0; k < left.columns; ++k) {
#pragma GCC unroll 16
    for (std::size_t i = 0; i < kRows * kVectors; ++i) {
      Vector right;
      std::memcpy(&right, &panel[k].values[i % kVectors * kLanes], sizeof right);
      sums[i] += left_rows[i / kVectors][k * left.column_stride] * right;
    }
  }
  PanelRow rows[kRows];
#pragma GCC unroll 16
  for (std::size_t i = 0; i < kRows * kVectors; ++i) {
    const Vector sum = sums[i];
    std::memcpy(&rows[i / kVectors].values[i % kVectors * kLanes], &sum, sizeof sum);
  }
  for (std::size_t i = 0; i < out.rows; ++i) add_to_row(rows[i], out, i);
}

template <typename Vector, std::size_t kRows, typename Sum>
[[gnu::always_inline]] inline void add_tiles(const Block<Sum>& block) {
  const auto [left, panels, out, terms] = block;
  for (std::size_t i = 0; i < out.rows; i += kRows) {
    for (std::size_t j = 0; j < out.columns; j += kPanelColumns) {
      for (std::size_t k = 0; k < left.columns; k += terms) {
        add_tile<Vector, kRows>(left.block(i, k, kRows, terms),
                                &panels[j / kPanelColumns * left.columns + k],
                                out.block(i, j, kRows, kPanelColumns));
      }
    }
  }
}

// In each instruction set, a tile has eight vectors.
#ifdef __x86_64__
template <typename Sum>
[[gnu::target("avx512f")]] void add_tiles_avx512(const Block<Sum>& block) {
  add_tiles<Float16, 8>(block);
}

template <typename Sum>
[[gnu::target("avx2")]] void add_tiles_avx2(const Block<Sum>& block) {
  add_tiles<Float8, 4>(block);
}
#endif

template <typename Sum>
void add_block(const Block<Sum>& block, [[maybe_unused]] InstructionSet set) {
#ifdef __x86_64__
  if (set == InstructionSet::Avx512) return add_tiles_avx512(block);
  if (set == InstructionSet::Avx2) return add_tiles_avx2(block);
#endif
  add_tiles<Float4, 2>(block);
}

void pack_panels(const Factor& block, std::vector<PanelRow>& panels) {
  panels.resize(block.rows * (block.columns / kPanelColumns + 1));
  for (std::size_t k = 0; k < block.rows; ++k) {
    for (std::size_t j = 0; j < block.columns; j += kPanelColumns) {
      float* const to = panels[j / kPanelColumns * block.rows + k].values;
      const std::size_t count = std::min(kPanelColumns, block.columns - j);
      if (count == kPanelColumns && block.column_stride == 1) {
        std::memcpy(to, &block.at(k, j), sizeof(float) * kPanelColumns);
      } else {
        for (std::size_t c = 0; c < count; ++c) to[c] = block.at(k, j + c);
      }
    }
  }
}

template <typename Sum>
void add_blocks(const Factor& left, const Factor& right, const MatrixView<Sum>& out,
                std::size_t max_terms, InstructionSet set) {
  const std::size_t depth = right.columns < left.rows / 8 ? 512 : 96;
  const std::size_t width = kBlockFloats / depth / kPanelColumns * kPanelColumns;
  std::vector<PanelRow> panels;
  for (std::size_t k = 0; k < right.rows; k += depth) {
    for (std::size_t first = 0; first < right.columns; first += width) {
      pack_panels(right.block(k, first, depth, width), panels);
      add_block<Sum>({.left = left.block(0, k, left.rows, depth),
                      .panels = panels.data(),
                      .out = out.block(0, first, out.rows, width),
                      .terms = std::min(depth, max_terms)},
                     set);
    }
  }
}

// The lanes are independent, so the compiler can use vectors without reordering a sum.
PACELINE_VECTOR_CLONES double add_squares_in_double(const float* values, std::size_t size) {
  constexpr std::size_t kLanes = 32;
  const auto square = [](double value) { return value * value; };
  double lanes[kLanes] = {};
  std::size_t i = 0;
  for (; i + kLanes <= size; i += kLanes) {
    for (std::size_t j = 0; j < kLanes; ++j) lanes[j] += square(double{values[i + j]});
  }
  double sum = 0;
  for (; i < size; ++i) sum += square(double{values[i]});
  for (const double lane : lanes) sum += lane;
  return sum;
}

}  // namespace

void add_product(Factor left, Factor right, MatrixView<float> out, InstructionSet set) {
  add_blocks(left, right, out, left.columns, set);
}

void add_product(Factor left, Factor right, MatrixView<double> out, InstructionSet set) {
  add_blocks(left, right, out, kFloatTerms, set);
}

double norm_in_double(std::span<const float> values) {
  return std::sqrt(add_squares_in_double(values.data(), values.size()));
}

}  // namespace paceline::coding
