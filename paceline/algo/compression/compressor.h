#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::compression {

// How a run of floats travels in fewer bytes. Both ends have one: one packs, the other unpacks.
class Compressor {
 public:
  virtual ~Compressor() = default;
  virtual std::size_t size() const = 0;  // bytes
  // values: finite, the whole run. packed: [size()], aligned as floats are.
  virtual void pack(std::span<const float> values, std::span<std::byte> packed) = 0;
  // Those from the `first` on.
  virtual void unpack(std::span<const std::byte> packed, std::size_t first,
                      std::span<float> values) const = 0;
};

// "float32", "bf16", "int8", "lowrank".
Result<Compression> parse_compression(std::string_view name);
std::string_view to_string(Compression compression);

// How parameters come back to workers whose pushes travel like that. The servers keep the exact
// ones.
Compression parameters_beside(Compression pushes);

// Int8 and LowRank send trained matrices in fewer bytes. All else travels as it is: a variance may
// be a thousandth of the one beside it, and what is frozen must not change.
bool needs_matrices(Compression compression);

// For one shard. matrices: what lies there (shards.h), if the numbers need it.
std::unique_ptr<Compressor> make_compressor(Compression compression, std::uint64_t count,
                                            const std::vector<TensorShape>& matrices);

}  // namespace paceline::compression
