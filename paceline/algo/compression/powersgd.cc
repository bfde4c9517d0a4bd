#include "paceline/algo/compression/powersgd.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/random.h"
#include "paceline/base/vector_clones.h"

namespace paceline::compression {
namespace {

// The factors have at most a quarter of the matrix's values, each in a byte. A higher rank costs
// the worker time: at 64 about as much as one step with a batch of 32.
constexpr std::uint64_t kFewer = 4;
constexpr std::uint64_t kMaxRank = 64;
constexpr float kLargest = 127;

// to += factor * from
PACELINE_VECTOR_CLONES
void add(float factor, const float* __restrict from, float* __restrict to, std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) to[i] += factor * from[i];
}
PACELINE_VECTOR_CLONES
void add_bytes(float factor, const std::int8_t* __restrict from, float* __restrict to,
               std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) to[i] += factor * static_cast<float>(from[i]);
}

// All matrices row-major. product [p, r] <- matrix [p, q] * basis [q, r]
PACELINE_VECTOR_CLONES
void multiply(const float* __restrict matrix, const float* __restrict basis,
              float* __restrict product, std::size_t p, std::size_t q, std::size_t r) {
  std::fill_n(product, p * r, 0.0F);
  for (std::size_t i = 0; i < p; ++i) {
    for (std::size_t j = 0; j < q; ++j) {
      const float factor = matrix[i * q + j];
      for (std::size_t k = 0; k < r; ++k) product[i * r + k] += factor * basis[j * r + k];
    }
  }
}

// Gram-Schmidt over the columns of matrix [p, r]. A column that depends on others becomes 0.
void orthonormalise(std::span<float> matrix, std::size_t p, std::size_t r) {
  constexpr double kNothing = 1e-5;  // A smaller share of a column counts as 0.
  std::vector<double> before(r);
  std::vector<double> dots(r);
  for (std::size_t i = 0; i < matrix.size(); ++i) before[i % r] += double{matrix[i]} * matrix[i];
  for (std::size_t k = 0; k < r; ++k) {
    std::ranges::fill(dots, 0.0);
    for (std::size_t i = 0; i < p; ++i) {
      const float* const row = &matrix[i * r];
      for (std::size_t l = k; l < r; ++l) dots[l] += double{row[k]} * row[l];
    }
    const bool is_nothing = dots[k] <= kNothing * kNothing * before[k];
    const double inverse = is_nothing ? 0 : 1 / std::sqrt(dots[k]);
    for (std::size_t i = 0; i < p; ++i) {
      float* const row = &matrix[i * r];
      row[k] = static_cast<float>(row[k] * inverse);
      for (std::size_t l = k + 1; l < r; ++l) {
        row[l] -= static_cast<float>(row[k] * inverse * dots[l]);
      }
    }
  }
}

// Writes integers from -127 to 127, and returns their scale.
float to_bytes(const float* values, std::size_t size, std::size_t stride, std::int8_t* out) {
  float largest = 0;
  for (std::size_t i = 0; i < size; ++i) largest = std::max(largest, std::abs(values[i * stride]));
  const float inverse = largest > 1e-30F ? kLargest / largest : 0;
  for (std::size_t i = 0; i < size; ++i) {
    out[i * stride] = static_cast<std::int8_t>(std::lround(values[i * stride] * inverse));
  }
  return largest / kLargest;
}

// The compressed form has a scale for each rank, then left [p, rank] and right [rank, q].
class LowRank final : public Compressor {
 public:
  LowRank(std::size_t rows, std::size_t columns, std::size_t rank)
      : p_(rows), q_(columns), r_(rank) {}

  std::size_t size() const override { return r_ * (sizeof(float) + p_ + q_); }

  void compress(std::span<const float> values, std::span<std::byte> compressed) override {
    PACELINE_CHECK(values.size() == p_ * q_ && compressed.size() == size(), "room for the matrix");
    const float* const matrix = values.data();
    basis_.resize(q_ * r_);
    for (std::size_t k = 0; k < r_; ++k) {  // An empty direction starts at random.
      bool is_empty = true;
      for (std::size_t j = 0; j < q_; ++j) is_empty = is_empty && basis_[j * r_ + k] == 0;
      for (std::size_t j = 0; is_empty && j < q_; ++j) {
        basis_[j * r_ + k] = static_cast<float>(rng_.unit() - 0.5);
      }
    }
    std::vector<float> left(p_ * r_);
    multiply(matrix, basis_.data(), left.data(), p_, q_, r_);
    orthonormalise(left, p_, r_);
    std::vector<float> right(r_ * q_);
    for (std::size_t i = 0; i < p_; ++i) {
      for (std::size_t k = 0; k < r_; ++k)
        add(left[i * r_ + k], matrix + i * q_, &right[k * q_], q_);
    }
    auto* const scales = reinterpret_cast<float*>(compressed.data());
    auto* const left_out = reinterpret_cast<std::int8_t*>(scales + r_);
    auto* const right_out = left_out + p_ * r_;
    for (std::size_t k = 0; k < r_; ++k) {
      const std::span<const float> row = std::span(right).subspan(k * q_, q_);
      scales[k] = to_bytes(&left[k], p_, r_, left_out + k) *
                  to_bytes(row.data(), q_, 1, right_out + k * q_);
      double squares = 0;
      for (const float value : row) squares += double{value} * value;
      const double inverse = squares > 0 ? 1 / std::sqrt(squares) : 0;
      for (std::size_t j = 0; j < q_; ++j) {
        basis_[j * r_ + k] = static_cast<float>(row[j] * inverse);
      }
    }
  }

  void decompress(std::span<const std::byte> compressed, std::size_t first,
                  std::span<float> values) const override {
    PACELINE_CHECK(compressed.size() == size() && first + values.size() <= p_ * q_,
                   "the range lies in there");
    const auto* const scales = reinterpret_cast<const float*>(compressed.data());
    const auto* const left = reinterpret_cast<const std::int8_t*>(scales + r_);
    const auto* const right = left + p_ * r_;
    std::ranges::fill(values, 0.0F);
    while (!values.empty()) {
      const std::size_t column = first % q_;
      const std::size_t some = std::min(values.size(), q_ - column);
      const std::int8_t* const row = left + first / q_ * r_;
      for (std::size_t k = 0; k < r_; ++k) {
        add_bytes(scales[k] * static_cast<float>(row[k]), right + k * q_ + column, values.data(),
                  some);
      }
      values = values.subspan(some);
      first += some;
    }
  }

 private:
  std::size_t p_, q_, r_;
  std::vector<float> basis_;  // The last push had these directions: [q, r].
  Rng rng_{1};
};

}  // namespace

std::unique_ptr<Compressor> make_low_rank(const TensorShape& matrix) {
  const std::uint64_t rank = matrix.size() / (kFewer * (matrix.rows + matrix.columns));
  if (rank == 0) return nullptr;
  return std::make_unique<LowRank>(matrix.rows, matrix.columns, std::min(rank, kMaxRank));
}

}  // namespace paceline::compression
