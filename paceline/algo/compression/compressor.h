#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::compression {

// A compressor encodes a fixed number of floats in fewer bytes. Sender and receiver each have one.
class Compressor {
 public:
  virtual ~Compressor() = default;
  // Returns the size of the compressed form in bytes.
  virtual std::size_t size() const = 0;
  // All values must be finite. `compressed` has size() bytes and is aligned for floats.
  virtual void compress(std::span<const float> values, std::span<std::byte> compressed) = 0;
  virtual void decompress(std::span<const std::byte> compressed, std::span<float> values) const = 0;
};

// The names are "float32", "bf16" and "int8".
Result<Compression> parse_compression(std::string_view name);
std::string_view to_string(Compression compression);

}  // namespace paceline::compression
