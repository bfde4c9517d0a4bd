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

// A compressor encodes a fixed number of floats in fewer bytes. Sender and receiver each have one.
class Compressor {
 public:
  virtual ~Compressor() = default;
  // Returns the size of the compressed form in bytes.
  virtual std::size_t size() const = 0;
  // All values must be finite. `compressed` has size() bytes and is aligned for floats.
  virtual void compress(std::span<const float> values, std::span<std::byte> compressed) = 0;
  // Fills `values` with the floats from index `first` on.
  virtual void decompress(std::span<const std::byte> compressed, std::size_t first,
                          std::span<float> values) const = 0;
};

// The names are "float32", "bf16", "int8" and "lowrank".
Result<Compression> parse_compression(std::string_view name);
std::string_view to_string(Compression compression);

// Returns how the servers compress parameters in a run whose pushes use `pushes`. The servers keep
// the exact values.
Compression parameters_beside(Compression pushes);

// Int8 and LowRank compress only trained matrices. All other values stay exact, because a variance
// may be a thousandth of its neighbour, and frozen values must not change.
bool needs_matrices(Compression compression);

// Makes the compressor of a shard of `count` floats. `matrices` lists the shard's matrices
// (core/ps/shards.h) if the compression needs them.
std::unique_ptr<Compressor> make_compressor(Compression compression, std::uint64_t count,
                                            const std::vector<TensorShape>& matrices);

}  // namespace paceline::compression
