#include "paceline/algo/coding/products.h"

#include <algorithm>
#include <cstring>
#include <vector>

#include "paceline/base/vector_clones.h"

// The blocking follows Goto and van de Geijn 2008. A tile of the result stays in the registers, and
// a block of the right factor stays in the cache.
namespace paceline::coding {
namespace {

// Clang lowers the alignment only in a typedef. NOLINTNEXTLINE(modernize-use-using)
typedef float Lanes __attribute__((vector_size(32), aligned(4), may_alias));
constexpr std::size_t kTileRows = 4;
constexpr std::size_t kTileColumns = 16;
constexpr std::size_t kBlockFloats = 1U << 16U;

// `panel` is [left.columns, kTileColumns], and `out` is at most one tile.
PACELINE_VECTOR_CLONES void add_tile(const MatrixView<const float>& left, const float* panel,
                                     const MatrixView<float>& out) {
  Lanes sums[kTileRows][2] = {};
  const Lanes* const right = reinterpret_cast<const Lanes*>(panel);
  for (std::size_t k = 0; k < left.columns; ++k) {
    for (std::size_t i = 0; i < kTileRows; ++i) {
      const float factor = left.at(std::min(i, left.rows - 1), k);
      sums[i][0] += factor * right[2 * k];
      sums[i][1] += factor * right[2 * k + 1];
    }
  }
  for (std::size_t i = 0; i < out.rows; ++i) {
    if (out.columns == kTileColumns && out.column_stride == 1) {
      for (std::size_t j = 0; j < 2; ++j) reinterpret_cast<Lanes*>(&out.at(i, 0))[j] += sums[i][j];
    } else {
      for (std::size_t j = 0; j < out.columns; ++j) out.at(i, j) += sums[i][j / 8][j % 8];
    }
  }
}

void pack_panels(const MatrixView<const float>& block, std::vector<float>& panels) {
  panels.resize(block.rows * (block.columns + kTileColumns));
  for (std::size_t k = 0; k < block.rows; ++k) {
    for (std::size_t j = 0; j < block.columns; j += kTileColumns) {
      float* const to = &panels[j * block.rows + k * kTileColumns];
      const std::size_t count = std::min(kTileColumns, block.columns - j);
      if (count == kTileColumns && block.column_stride == 1) {
        std::memcpy(to, &block.at(k, j), sizeof(float) * kTileColumns);
      } else {
        for (std::size_t c = 0; c < count; ++c) to[c] = block.at(k, j + c);
      }
    }
  }
}

}  // namespace

void add_product(MatrixView<const float> left, MatrixView<const float> right,
                 MatrixView<float> out) {
  const std::size_t depth = right.columns < left.rows / 8 ? 512 : 96;
  const std::size_t width = kBlockFloats / depth / kTileColumns * kTileColumns;
  std::vector<float> panels;
  for (std::size_t k = 0; k < right.rows; k += depth) {
    for (std::size_t first = 0; first < right.columns; first += width) {
      const auto block = right.block(k, first, depth, width);
      pack_panels(block, panels);
      for (std::size_t i = 0; i < left.rows; i += kTileRows) {
        for (std::size_t j = 0; j < block.columns; j += kTileColumns) {
          add_tile(left.block(i, k, kTileRows, depth), &panels[j * block.rows],
                   out.block(i, first + j, kTileRows, kTileColumns));
        }
      }
    }
  }
}

}  // namespace paceline::coding
