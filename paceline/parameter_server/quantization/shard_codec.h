#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/tensor.h"

namespace paceline::core::ps {

// Consecutive values of one tensor, with their places in a shard and in its encoded payload.
struct TensorRange {
  std::size_t first = 0;  // floats
  std::size_t count = 0;
  std::size_t offset = 0;  // bytes
  std::size_t size = 0;
  bool is_buffer = false;

  auto values(auto shard) const { return shard.subspan(first, count); }
  auto bytes(auto payload) const { return payload.subspan(offset, size); }
};

// The quantized layout of one shard's differences of weights. No block spans two tensors, because
// their scales differ. Buffers stay float32, because a rounding error could make a running variance
// negative. Rows and columns need no scales, because no optimizer state sees a pull's error.
class ShardCodec {
 public:
  ShardCodec(Compression type, std::span<const ShardPart> parts);

  std::size_t size() const { return size_; }  // bytes

  // These two work like the functions of algo/compression/quantizer.h. All spans cover the shard.
  bool encode_difference(std::span<const float> weights, std::span<float> view,
                         std::span<std::byte> bytes) const;
  void decode(std::span<const std::byte> bytes, std::span<const float> base,
              std::span<float> values) const;

 private:
  Compression type_;
  std::vector<TensorRange> ranges_;
  std::size_t size_ = 0;
};

}  // namespace paceline::core::ps
