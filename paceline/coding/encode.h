#pragma once

#include <algorithm>
#include <cstddef>
#include <span>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/coding/weighted_sum.h"

namespace paceline::coding {

// Returns the length of one component, and so of one payload, of a vector of `size` floats:
// size / m, rounded up. The last component is padded with zeros.
constexpr std::size_t component_length(std::size_t size, std::uint32_t components) {
  return (size + components - 1) / components;
}

// Writes what a worker sends into `payload`, which has component_length(size, m) floats. `weights`
// is encoding_of(worker). `gradients` follow the order of partitions_of(worker) and have equal
// sizes, but an empty one counts as zeros. T is float or double.
template <typename T>
void encode(std::span<const double> weights, std::uint32_t components,
            std::span<const std::span<const T>> gradients, std::span<T> payload);

template <typename T>
void encode(const GradientCode& code, std::uint32_t worker,
            std::span<const std::span<const T>> gradients, std::span<T> payload) {
  encode<T>(code.encoding_of(worker), code.shape().components, gradients, payload);
}

// Writes the sum over all partitions into `sum`, without the padding. `decoding` comes from
// decoding_of(survivors), and `payloads` follow the order of the survivors. T is float or double.
template <typename T>
void decode(const Coefficients& decoding, std::span<const std::span<const T>> payloads,
            std::span<T> sum);

inline constexpr std::size_t kDecodeBlock = 4096;  // floats

// Decodes a sum of `size` floats block by block. Calls take(index of the first value, values)
// for each block. `take` may change the values.
template <typename Take>
void decode_in_blocks(const Coefficients& decoding,
                      std::span<const std::span<const float>> payloads, std::size_t size,
                      Take take) {
  const std::size_t length = component_length(size, static_cast<std::uint32_t>(decoding.rows));
  float block[kDecodeBlock];
  std::vector<Term<float>> terms(payloads.size());
  for (std::size_t c = 0; c < decoding.rows; ++c) {
    const std::size_t begin = std::min(c * length, size);
    const std::size_t end = std::min(begin + length, size);
    for (std::size_t at = begin; at < end; at += kDecodeBlock) {
      const std::span<float> sum(block, std::min(kDecodeBlock, end - at));
      for (std::size_t i = 0; i < payloads.size(); ++i) {
        terms[i] = {decoding.at(c, i), payloads[i].subspan(at - begin, sum.size())};
      }
      weighted_sum(sum, std::span<const Term<float>>(terms));
      take(at, sum);
    }
  }
}

}  // namespace paceline::coding
