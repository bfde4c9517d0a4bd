#include "paceline/parameter_server/quantization/shard_codec.h"

#include "paceline/algo/compression/quantizer.h"
#include "paceline/base/copy.h"

namespace paceline::core::ps {

ShardCodec::ShardCodec(Compression type, std::span<const ShardPart> parts) : type_(type) {
  std::size_t first = 0;
  for (const ShardPart& part : parts) {
    if (part.count == 0) continue;
    const bool is_buffer = part.kind == TensorKind::Buffer;
    const std::size_t size =
        is_buffer ? part.count * sizeof(float) : compression::quantized_size(type, part.count);
    ranges_.push_back({first, part.count, size_, size, is_buffer});
    first += part.count;
    size_ += size;
  }
}

bool ShardCodec::encode_difference(std::span<const float> weights, std::span<float> view,
                                   std::span<std::byte> bytes) const {
  for (const TensorRange& range : ranges_) {
    const std::span<const float> values = range.values(weights);
    if (range.is_buffer) {
      copy_to(values, range.values(view).begin());
      copy_to(std::as_bytes(values), range.bytes(bytes).begin());
    } else if (!compression::quantize_difference(type_, values, range.values(view),
                                                 range.bytes(bytes))) {
      return false;
    }
  }
  return true;
}

void ShardCodec::decode(std::span<const std::byte> bytes, std::span<const float> base,
                        std::span<float> values) const {
  for (const TensorRange& range : ranges_) {
    if (range.is_buffer) {
      copy_to(range.bytes(bytes), std::as_writable_bytes(range.values(values)).begin());
    } else {
      compression::dequantize(type_, range.bytes(bytes), range.values(base), range.values(values));
    }
  }
}

}  // namespace paceline::core::ps
