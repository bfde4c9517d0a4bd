#include "paceline/trainers/eigen/multiplier.h"

#include <algorithm>
#include <cstddef>
#include <cstring>
#include <memory>

#if defined(__x86_64__)
#include <immintrin.h>
#elif defined(__aarch64__)
#include <arm_neon.h>
#endif

#include "paceline/base/check.h"

// The blocking follows Goto and van de Geijn 2008. Both factors are copied into narrow panels. A
// kernel multiplies two panels, and keeps that tile of the result in the registers.
namespace paceline::trainers {
namespace {

using Factor = MatrixView<const float>;
using Mode = Multiplier::Mode;
using Float4 [[gnu::vector_size(16)]] = float;

// Size of the right factor's block, which stays in the L2 cache.
constexpr std::size_t kBlockDepth = 256;
constexpr std::size_t kBlockColumns = 192;  // A multiple of every tile's columns.
constexpr std::size_t kCacheLine = 16;      // floats
// Number of floats by which a kernel prefetches the right panel.
constexpr std::size_t kLookahead = 384;

// The work of one call of a kernel.
struct Tile {
  const float* left;   // [depth, rows of a tile]
  const float* right;  // [depth, columns of a tile]
  std::size_t depth;
  MatrixView<float> out;
  Mode mode;
};

// The loops are unrolled, so that the sums stay in the registers.
template <typename Kernel>
[[gnu::always_inline]] inline void multiply_panels(const Tile& tile) {
  using Vector = typename Kernel::Vector;
  constexpr std::size_t kRows = Kernel::kRows;
  constexpr std::size_t kLanes = sizeof(Vector) / sizeof(float);
  constexpr std::size_t kVectors = Kernel::kColumns / kLanes;
  const MatrixView<float> out = tile.out;
  Vector sums[kRows * kVectors];
#pragma GCC unroll 32
  for (std::size_t i = 0; i < kRows * kVectors; ++i) {
    const float* const place = &out.at(i / kVectors, 0) + i % kVectors * kLanes;
    __builtin_prefetch(place + kLanes - 1);
    Vector sum = {};
    if (tile.mode == Mode::Add) std::memcpy(&sum, place, sizeof sum);
    sums[i] = sum;
  }
  for (std::size_t k = 0; k < tile.depth; ++k) {
    const float* const right = tile.right + k * Kernel::kColumns;
#pragma GCC unroll 32
    for (std::size_t j = 0; j < Kernel::kColumns; j += kCacheLine)
      __builtin_prefetch(right + kLookahead + j);
#pragma GCC unroll 32
    for (std::size_t i = 0; i < kRows * kVectors; ++i) {
      Kernel::multiply_add(tile.left[k * kRows + i / kVectors], right + i % kVectors * kLanes,
                           sums[i]);
    }
  }
#pragma GCC unroll 32
  for (std::size_t i = 0; i < kRows * kVectors; ++i) {
    const Vector sum = sums[i];
    std::memcpy(&out.at(i / kVectors, 0) + i % kVectors * kLanes, &sum, sizeof sum);
  }
}

Float4 load4(const float* from) {
  Float4 values;
  std::memcpy(&values, from, sizeof values);
  return values;
}

void store4(Float4 values, float* to) { std::memcpy(to, &values, sizeof values); }

struct BaselineKernel {
  using Vector = Float4;
  static constexpr std::size_t kRows = 4;
#ifdef __aarch64__
  static constexpr std::size_t kColumns = 16;
  static void multiply_add(float left, const float* right, Vector& sum) {
    sum = vfmaq_n_f32(sum, load4(right), left);
  }
#else
  static constexpr std::size_t kColumns = 12;
  static void multiply_add(float left, const float* right, Vector& sum) {
    sum += left * load4(right);
  }
#endif
  static void run(const Tile& tile) { multiply_panels<BaselineKernel>(tile); }
};

#ifdef __x86_64__
struct Avx2Kernel {
  using Vector = __m256;
  static constexpr std::size_t kRows = 4;
  static constexpr std::size_t kColumns = 24;
  [[gnu::target("avx2,fma")]] static void multiply_add(float left, const float* right,
                                                       Vector& sum) {
    sum = _mm256_fmadd_ps(_mm256_set1_ps(left), _mm256_loadu_ps(right), sum);
  }
  [[gnu::target("avx2,fma")]] static void run(const Tile& tile) {
    multiply_panels<Avx2Kernel>(tile);
  }
};

struct Avx512Kernel {
  using Vector = __m512;
  static constexpr std::size_t kRows = 8;
  static constexpr std::size_t kColumns = 48;
  [[gnu::target("avx512f")]] static void multiply_add(float left, const float* right, Vector& sum) {
    sum = _mm512_fmadd_ps(_mm512_set1_ps(left), _mm512_loadu_ps(right), sum);
  }
  [[gnu::target("avx512f")]] static void run(const Tile& tile) {
    multiply_panels<Avx512Kernel>(tile);
  }
};
#endif

void copy_rows(const MatrixView<float>& from, const MatrixView<float>& to) {
  for (std::size_t i = 0; i < from.rows; ++i)
    std::copy_n(&from.at(i, 0), from.columns, &to.at(i, 0));
}

// Copies four rows of four floats, and turns them into columns.
[[gnu::always_inline]] inline void transpose4(const float* from, std::size_t from_stride, float* to,
                                              std::size_t to_stride) {
  const Float4 a = load4(from);
  const Float4 b = load4(from + from_stride);
  const Float4 c = load4(from + 2 * from_stride);
  const Float4 d = load4(from + 3 * from_stride);
  const Float4 ab_low = __builtin_shufflevector(a, b, 0, 4, 1, 5);
  const Float4 cd_low = __builtin_shufflevector(c, d, 0, 4, 1, 5);
  const Float4 ab_high = __builtin_shufflevector(a, b, 2, 6, 3, 7);
  const Float4 cd_high = __builtin_shufflevector(c, d, 2, 6, 3, 7);
  store4(__builtin_shufflevector(ab_low, cd_low, 0, 1, 4, 5), to);
  store4(__builtin_shufflevector(ab_low, cd_low, 2, 3, 6, 7), to + to_stride);
  store4(__builtin_shufflevector(ab_high, cd_high, 0, 1, 4, 5), to + 2 * to_stride);
  store4(__builtin_shufflevector(ab_high, cd_high, 2, 3, 6, 7), to + 3 * to_stride);
}

// Returns `size` floats of the buffer that begin at a cache line. The lookahead follows them.
float* aligned_part(std::vector<float>& buffer, std::size_t size) {
  buffer.resize(std::max(buffer.size(), size + kCacheLine + kLookahead));
  void* begin = buffer.data();
  std::size_t space = buffer.size() * sizeof(float);
  return static_cast<float*>(
      std::align(kCacheLine * sizeof(float), size * sizeof(float), begin, space));
}

// Copies the block into panels [block.rows, kWidth], and pads the last panel with zeros. The panel
// that begins with column j is at j * block.rows.
template <std::size_t kWidth>
const float* pack(const Factor block, std::vector<float>& buffer) {
  const std::size_t depth = block.rows;
  const std::size_t whole = block.columns / kWidth * kWidth;
  float* const panels = aligned_part(buffer, depth * (whole + kWidth));
  const auto place = [&](std::size_t k, std::size_t j) {
    return panels + (j - j % kWidth) * depth + k * kWidth + j % kWidth;
  };
  if (whole < block.columns) std::fill_n(place(0, whole), depth * kWidth, 0.0F);

  // Vector instructions copy most of the block, in the order of its memory.
  std::size_t rows = depth;
  const std::size_t columns = block.columns / 4 * 4;
  if (block.column_stride == 1) {
    for (std::size_t k = 0; k < rows; ++k) {
      const float* const row = &block.at(k, 0);
      for (std::size_t j = 0; j < whole; j += kWidth)
        std::memcpy(panels + j * depth + k * kWidth, row + j, kWidth * sizeof(float));
      for (std::size_t j = whole; j < columns; j += 4) store4(load4(row + j), place(k, j));
    }
  } else {
    PACELINE_CHECK(block.row_stride == 1, "a factor has contiguous rows or columns");
    rows = depth / 4 * 4;
    for (std::size_t j = 0; j < columns; j += 4) {
      for (std::size_t k = 0; k < rows; k += 4)
        transpose4(&block.at(k, j), block.column_stride, place(k, j), kWidth);
    }
  }
  for (std::size_t j = rows < depth ? 0 : columns; j < block.columns; ++j) {
    for (std::size_t k = j < columns ? rows : 0; k < depth; ++k) *place(k, j) = block.at(k, j);
  }
  return panels;
}

// At an edge of the result, the kernel writes a whole tile to the stack.
template <typename Kernel>
void multiply_tile(const Tile& tile) {
  const MatrixView<float>& out = tile.out;
  if (out.rows == Kernel::kRows && out.columns == Kernel::kColumns) return Kernel::run(tile);
  float values[Kernel::kRows * Kernel::kColumns] = {};
  const MatrixView<float> padded = {values, out.rows, out.columns, Kernel::kColumns};
  if (tile.mode == Mode::Add) copy_rows(out, padded);
  Kernel::run({tile.left, tile.right, tile.depth, padded, tile.mode});
  copy_rows(padded, out);
}

template <typename Kernel>
void multiply_blocks(const Factor& left, const Factor& right, const MatrixView<float>& out,
                     Mode mode, std::vector<float>& left_buffer, std::vector<float>& right_buffer) {
  static_assert(kBlockColumns % Kernel::kColumns == 0);
  for (std::size_t k = 0; k < right.rows; k += kBlockDepth) {
    const float* const left_panels =
        pack<Kernel::kRows>(left.block(0, k, left.rows, kBlockDepth).transposed(), left_buffer);
    for (std::size_t first = 0; first < right.columns; first += kBlockColumns) {
      const Factor block = right.block(k, first, kBlockDepth, kBlockColumns);
      const float* const right_panels = pack<Kernel::kColumns>(block, right_buffer);
      for (std::size_t i = 0; i < out.rows; i += Kernel::kRows) {
        for (std::size_t j = 0; j < block.columns; j += Kernel::kColumns) {
          multiply_tile<Kernel>({.left = left_panels + i * block.rows,
                                 .right = right_panels + j * block.rows,
                                 .depth = block.rows,
                                 .out = out.block(i, first + j, Kernel::kRows, Kernel::kColumns),
                                 .mode = k == 0 ? mode : Mode::Add});
        }
      }
    }
  }
}

}  // namespace

void Multiplier::multiply(MatrixView<const float> left, MatrixView<const float> right,
                          MatrixView<float> out, Mode mode) {
  PACELINE_CHECK(left.rows == out.rows && left.columns == right.rows &&
                     right.columns == out.columns && right.rows > 0,
                 "the shapes fit");
  PACELINE_CHECK(out.column_stride == 1, "the result has contiguous rows");
#ifdef __x86_64__
  if (set_ == InstructionSet::Avx512)
    return multiply_blocks<Avx512Kernel>(left, right, out, mode, left_panels_, right_panels_);
  if (set_ == InstructionSet::Avx2)
    return multiply_blocks<Avx2Kernel>(left, right, out, mode, left_panels_, right_panels_);
#endif
  multiply_blocks<BaselineKernel>(left, right, out, mode, left_panels_, right_panels_);
}

}  // namespace paceline::trainers
