#include "paceline/algo/compression/bf16.h"

#include <bit>
#include <cstdint>

#include "paceline/base/check.h"
#include "paceline/base/vector_clones.h"

namespace paceline::compression {
namespace {

PACELINE_VECTOR_CLONES
void to_bf16(const float* __restrict values, std::uint16_t* __restrict out, std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) {
    const auto bits = std::bit_cast<std::uint32_t>(values[i]);
    out[i] = static_cast<std::uint16_t>((bits + 0x7fffU + ((bits >> 16U) & 1U)) >> 16U);
  }
}

PACELINE_VECTOR_CLONES
void from_bf16(const std::uint16_t* __restrict in, float* __restrict values, std::size_t size) {
  for (std::size_t i = 0; i < size; ++i) {
    values[i] = std::bit_cast<float>(static_cast<std::uint32_t>(in[i]) << 16U);
  }
}

class BFloat16 final : public Compressor {
 public:
  explicit BFloat16(std::size_t count) : count_(count) {}
  std::size_t size() const override { return count_ * sizeof(std::uint16_t); }

  void compress(std::span<const float> values, std::span<std::byte> compressed) override {
    PACELINE_CHECK(values.size() == count_ && compressed.size() == size(), "room for the numbers");
    to_bf16(values.data(), reinterpret_cast<std::uint16_t*>(compressed.data()), count_);
  }

  void decompress(std::span<const std::byte> compressed, std::span<float> values) const override {
    PACELINE_CHECK(compressed.size() == size() && values.size() == count_, "room for the numbers");
    from_bf16(reinterpret_cast<const std::uint16_t*>(compressed.data()), values.data(),
              values.size());
  }

 private:
  std::size_t count_;
};

}  // namespace

std::unique_ptr<Compressor> make_bf16(std::size_t count) {
  return std::make_unique<BFloat16>(count);
}

}  // namespace paceline::compression
