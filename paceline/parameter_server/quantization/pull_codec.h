#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "paceline/parameter_server/quantization/shard_layout.h"

namespace paceline::parameter_server {

// Compresses the difference between a shard's weights and a view of them. All spans cover the
// shard, and `bytes` has size().
class PullCodec {
 public:
  PullCodec(CompressionSpec compression, std::span<const ShardPart> parts,
            processing::Processor& processor = processing::serial_processor())
      : layout_(compression, parts, ShardLayout::Direction::Pull), processor_(processor) {}

  std::size_t size() const { return layout_.size; }  // bytes

  // Encodes weights - view, and changes the view as decode() does. Returns false if the difference
  // is too large to encode. The view is then incomplete.
  bool encode_difference(std::uint64_t seed, std::span<const float> weights, std::span<float> view,
                         std::span<std::byte> bytes) const;
  // Writes base + the difference to `values`, which may be `base`. It accepts any bytes.
  void decode(std::span<const std::byte> bytes, std::span<const float> base,
              std::span<float> values) const;

 private:
  ShardLayout layout_;
  processing::Processor& processor_;
};

}  // namespace paceline::parameter_server
