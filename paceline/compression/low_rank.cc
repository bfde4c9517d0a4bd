#include "paceline/compression/low_rank.h"

#include <cstring>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/base/vector_clones.h"
#include "paceline/compression/bits.h"
#include "paceline/compression/matrix_scales.h"
#include "paceline/compression/quantizer.h"
#include "paceline/compression/signs.h"

namespace paceline::compression {
namespace {

struct LowRankHeader {
  std::uint32_t seed = 0;
  float unit = 0;  // The largest magnitude. The other sections describe the matrix divided by it.
};

// Offsets in bytes.
struct LowRankSections {
  explicit LowRankSections(const LowRankFormat& format)
      : right(left + quantized_size(Compression::Int4, format.rank * format.shape.rows)),
        scales(right + quantized_size(Compression::Int4, format.rank * format.shape.columns)),
        signs(scales + (format.has_scales ? scales_size(format.shape) : 0)) {}

  std::size_t left = sizeof(LowRankHeader);
  std::size_t right;
  std::size_t scales;
  std::size_t signs;
};

// A factor has one row for each unit of rank. The product is left^T right.
struct Factor {
  Factor(std::size_t rows, std::size_t columns)
      : rank(rows), length(columns), values(rows * columns) {}

  std::span<float> row(std::size_t r) { return {values.data() + r * length, length}; }
  std::span<const float> row(std::size_t r) const { return {values.data() + r * length, length}; }

  std::size_t rank;
  std::size_t length;
  std::vector<float> values;
};

[[gnu::always_inline]] inline void add_multiple(float factor, std::span<const float> from,
                                                std::span<float> to) {
  if (factor == 0) return;
  for (std::size_t i = 0; i < to.size(); ++i) to[i] += factor * from[i];
}

[[gnu::always_inline]] inline float dot(std::span<const float> a, std::span<const float> b) {
  return sum_of(a.size(), [&](std::size_t i) { return a[i] * b[i]; });
}

// Sets right = left matrix.
PACELINE_VECTOR_CLONES
void multiply(const Factor& left, std::span<const float> matrix, Factor& right) {
  std::ranges::fill(right.values, 0.0F);
  for (std::size_t i = 0; i < left.length; ++i) {
    for (std::size_t r = 0; r < left.rank; ++r)
      add_multiple(left.row(r)[i], matrix.subspan(i * right.length, right.length), right.row(r));
  }
}

// Sets left = right matrix^T.
PACELINE_VECTOR_CLONES
void multiply_transposed(const Factor& right, std::span<const float> matrix, Factor& left) {
  for (std::size_t i = 0; i < left.length; ++i) {
    for (std::size_t r = 0; r < left.rank; ++r)
      left.row(r)[i] = dot(matrix.subspan(i * right.length, right.length), right.row(r));
  }
}

// Adds sign left^T right to the matrix.
PACELINE_VECTOR_CLONES
void add_factors(float sign, const Factor& left, const Factor& right, std::span<float> matrix) {
  for (std::size_t i = 0; i < left.length; ++i) {
    const std::span<float> row = matrix.subspan(i * right.length, right.length);
    for (std::size_t r = 0; r < left.rank; ++r)
      add_multiple(sign * left.row(r)[i], right.row(r), row);
  }
}

// Gram-Schmidt, twice for each row. A row that depends on the earlier ones becomes zero. Its
// remainder is rounding error, which may repeat an earlier direction.
void orthonormalize(Factor& factor) {
  constexpr float kMinRemainder = 1e-10F;  // Part of the row's squared norm.
  for (std::size_t r = 0; r < factor.rank; ++r) {
    const std::span<float> row = factor.row(r);
    const float min_square = kMinRemainder * dot(row, row) + 1e-30F;
    for (int pass = 0; pass < 2; ++pass) {
      for (std::size_t earlier = 0; earlier < r; ++earlier)
        add_multiple(-dot(row, factor.row(earlier)), factor.row(earlier), row);
    }
    const float square = dot(row, row);
    const float inverse = square > min_square ? 1 / std::sqrt(square) : 0;
    for (float& value : row) value *= inverse;
  }
}

// Encodes the factor, and replaces it by what the receiver decodes.
void round_factor(Factor& factor, std::span<std::byte> bytes) {
  std::vector<float> rounded(factor.values.size());
  quantize_difference(Compression::Int4, factor.values, rounded, bytes);
  factor.values = std::move(rounded);
}

// Encodes both factors, and leaves the residual in the matrix.
void extract_factors(const LowRankFormat& format, std::uint32_t seed, std::span<float> matrix,
                     std::span<std::byte> bytes) {
  const LowRankSections sections(format);
  Factor left(format.rank, format.shape.rows);
  Factor right(format.rank, format.shape.columns);
  Rng rng = Rng(seed).stream("subspace");
  draw_signs(rng, left.values);
  multiply(left, matrix, right);
  orthonormalize(right);
  multiply_transposed(right, matrix, left);
  orthonormalize(left);
  round_factor(left, bytes.subspan(sections.left));
  multiply(left, matrix, right);
  round_factor(right, bytes.subspan(sections.right));
  add_factors(-1, left, right, matrix);
}

}  // namespace

std::size_t low_rank_size(const LowRankFormat& format) {
  return LowRankSections(format).signs + signs_size(format.shape.size());
}

PACELINE_VECTOR_CLONES
bool encode_low_rank(const LowRankFormat& format, std::uint32_t seed, std::span<const float> values,
                     std::span<std::byte> bytes) {
  constexpr float kMinUnit = 1e-25F;
  constexpr float kMaxUnit = 1e30F;
  constexpr float kMinRatio = 1e-15F;  // The squares of smaller values would be slow denormals.
  const float largest = largest_magnitude(values);
  if (!(largest < kMaxUnit)) return false;
  std::ranges::fill(bytes, std::byte{0});
  if (largest < kMinUnit) return true;

  const LowRankHeader header{seed, largest};
  std::memcpy(bytes.data(), &header, sizeof header);
  std::vector<float> matrix(values.begin(), values.end());
  const float inverse = 1 / largest;
  for (float& value : matrix) value = std::abs(value) < kMinRatio * largest ? 0 : value * inverse;

  const LowRankSections sections(format);
  extract_factors(format, seed, matrix, bytes);
  if (format.has_scales) equilibrate_norms(format.shape, matrix, bytes.subspan(sections.scales));
  encode_signs(seed, matrix, bytes.subspan(sections.signs));
  return true;
}

PACELINE_VECTOR_CLONES
void decode_low_rank(const LowRankFormat& format, std::span<const std::byte> bytes,
                     std::span<float> values) {
  LowRankHeader header;
  std::memcpy(&header, bytes.data(), sizeof header);
  const LowRankSections sections(format);
  decode_signs(header.seed, bytes.subspan(sections.signs), values);
  if (format.has_scales) rescale(format.shape, bytes.subspan(sections.scales), values);

  Factor left(format.rank, format.shape.rows);
  Factor right(format.rank, format.shape.columns);
  dequantize(Compression::Int4, bytes.subspan(sections.left), {}, left.values);
  dequantize(Compression::Int4, bytes.subspan(sections.right), {}, right.values);
  add_factors(1, left, right, values);
  for (float& value : values) value *= header.unit;
}

bool encode_low_rank_difference(const LowRankFormat& format, std::uint32_t seed,
                                std::span<const float> values, std::span<float> view,
                                std::span<std::byte> bytes) {
  std::vector<float> difference(values.begin(), values.end());
  subtract(view, difference);
  if (!encode_low_rank(format, seed, difference, bytes)) return false;
  add_low_rank(format, bytes, view, view);
  return true;
}

PACELINE_VECTOR_CLONES
void add_low_rank(const LowRankFormat& format, std::span<const std::byte> bytes,
                  std::span<const float> base, std::span<float> sums) {
  std::vector<float> decoded(sums.size());
  decode_low_rank(format, bytes, decoded);
  for (std::size_t i = 0; i < sums.size(); ++i) sums[i] = base[i] + decoded[i];
}

}  // namespace paceline::compression
