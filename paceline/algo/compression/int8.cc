#include "paceline/algo/compression/int8.h"

#include <algorithm>
#include <cmath>
#include <cstdint>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::compression {
namespace {

constexpr std::size_t kBlock = 256;  // This many values share a scale.

// Converts at most kBlock values, and returns their scale.
PACELINE_VECTOR_CLONES
float to_int8(const float* __restrict values, std::int8_t* __restrict out, std::size_t size) {
  float largest = 0;
  for (std::size_t i = 0; i < size; ++i) largest = std::max(largest, std::abs(values[i]));
  const float inverse = largest > 1e-30F ? 127 / largest : 0;  // Tiny values become 0.
  for (std::size_t i = 0; i < size; ++i) {
    const float scaled = values[i] * inverse;
    out[i] = static_cast<std::int8_t>(scaled + (scaled < 0 ? -0.5F : 0.5F));
  }
  return largest / 127;
}

PACELINE_VECTOR_CLONES
void from_int8(const std::int8_t* __restrict in, float scale, float* __restrict values,
               std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) values[i] = scale * static_cast<float>(in[i]);
}

// The compressed form has all scales first, and then the integers.
class Int8 final : public Compressor {
 public:
  explicit Int8(std::size_t count) : count_(count), blocks_((count + kBlock - 1) / kBlock) {}
  std::size_t size() const override { return blocks_ * sizeof(float) + count_; }

  void compress(std::span<const float> values, std::span<std::byte> compressed) override {
    PACELINE_CHECK(values.size() == count_ && compressed.size() == size(), "room for the numbers");
    auto* const scales = reinterpret_cast<float*>(compressed.data());
    auto* const out = reinterpret_cast<std::int8_t*>(scales + blocks_);
    for (std::size_t i = 0; i < count_; i += kBlock) {
      scales[i / kBlock] = to_int8(&values[i], out + i, std::min(kBlock, count_ - i));
    }
  }

  void decompress(std::span<const std::byte> compressed, std::span<float> values) const override {
    PACELINE_CHECK(compressed.size() == size() && values.size() == count_, "room for the numbers");
    const auto* const scales = reinterpret_cast<const float*>(compressed.data());
    const auto* const in = reinterpret_cast<const std::int8_t*>(scales + blocks_);
    for (std::size_t i = 0; i < count_; i += kBlock) {
      from_int8(in + i, scales[i / kBlock], &values[i], std::min(kBlock, count_ - i));
    }
  }

 private:
  std::size_t count_;
  std::size_t blocks_;
};

}  // namespace

std::unique_ptr<Compressor> make_int8(std::size_t count) { return std::make_unique<Int8>(count); }

}  // namespace paceline::compression
