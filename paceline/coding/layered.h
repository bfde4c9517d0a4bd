#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/coding/sketch.h"

namespace paceline::coding {

// A low rank is a property of one matrix, and a flat gradient mixes many matrices with tensors that
// have no useful sketch. So this payload has one segment for each tensor. If one tensor's rank
// turns out too high, only that tensor must be sent again.
//
// The payload of consecutive tensors under a low-rank code. A linear code encodes each tensor by
// itself, or else its sketch. Only the const methods may run beside another call.
class LayeredWord {
 public:
  using Vectors = std::span<const std::span<const float>>;

  // A tensor is sent uncompressed unless sketch_shape() accepts its rank.
  LayeredWord(std::span<const TensorShape> tensors, std::span<const std::uint32_t> ranks,
              SketchKind kind = SketchKind::Oversampled, std::uint64_t seed = 1);
  // Returns a word that has only these tensors, without sketches.
  LayeredWord plain(std::span<const std::uint32_t> tensors) const;

  std::size_t floats(std::uint32_t components) const;
  // The arguments are those of coding::encode(), and `payload` has floats() values.
  void encode(std::span<const double> weights, std::uint32_t components, Vectors gradients,
              std::span<float> payload);
  // Writes the word's tensors to their places in `sum`. Returns those whose rank was too high.
  // Fails if the survivors are too few.
  Result<std::vector<std::uint32_t>> decode(GradientCode& code, Survivors survivors,
                                            Vectors payloads, std::span<float> sum);

 private:
  struct Segment {
    std::uint32_t tensor = 0;
    std::size_t begin = 0;  // Offset in the gradient.
    std::size_t count = 0;
    std::optional<LayerSketch> sketch = {};

    std::size_t length(std::uint32_t components) const;
  };

  std::vector<Segment> segments_;
};

}  // namespace paceline::coding
