#include "paceline/coding/layered.h"

#include <algorithm>

#include "paceline/coding/encode.h"

namespace paceline::coding {
namespace {

// Tries the whole sum, and then the sum of each group, which has fewer samples and a lower rank.
bool rebuild_sum(LayerSketch& layer, const GradientCode& code, const Coefficients& decoding,
                 Survivors survivors, LayeredWord::Vectors payloads, std::span<float> sum) {
  std::vector<float> sketch(layer.size());
  const auto add = [&](Survivors group) {
    Coefficients part = decoding;
    for (std::size_t i = 0; i < part.values.size(); ++i) {
      if (!std::ranges::binary_search(group, survivors[i % part.columns])) part.values[i] = 0;
    }
    decode<float>(part, payloads, sketch);
    return layer.rebuild(sketch, kTolerance * std::max(1.0, code.worst_amplification()), sum);
  };
  std::ranges::fill(sum, 0.0F);
  return add(survivors) || (code.groups().size() > 1 && std::ranges::all_of(code.groups(), add));
}

}  // namespace

std::size_t LayeredWord::Segment::length(std::uint32_t components) const {
  return component_length(sketch ? sketch->size() : count, components);
}

LayeredWord::LayeredWord(std::span<const TensorShape> tensors, std::span<const std::uint32_t> ranks,
                         SketchKind kind, std::uint64_t seed) {
  std::size_t begin = 0;
  for (std::uint32_t i = 0; i < tensors.size(); ++i) {
    segments_.push_back({i, begin, tensors[i].size()});
    begin += tensors[i].size();
    if (const auto shape = sketch_shape(tensors[i], i < ranks.size() ? ranks[i] : 0, kind))
      segments_.back().sketch.emplace(tensors[i], *shape, seed);
  }
}

LayeredWord LayeredWord::plain(std::span<const std::uint32_t> tensors) const {
  LayeredWord word({}, {});
  for (const Segment& segment : segments_) {
    if (std::ranges::count(tensors, segment.tensor) > 0)
      word.segments_.push_back({segment.tensor, segment.begin, segment.count});
  }
  return word;
}

std::size_t LayeredWord::floats(std::uint32_t components) const {
  std::size_t count = 0;
  for (const Segment& segment : segments_) count += segment.length(components);
  return count;
}

void LayeredWord::encode(std::span<const double> weights, std::uint32_t components,
                         Vectors gradients, std::span<float> payload) {
  std::vector<std::vector<float>> sketches(gradients.size());
  std::vector<std::span<const float>> parts(gradients.size());
  for (Segment& segment : segments_) {
    for (std::size_t h = 0; h < parts.size(); ++h) {
      if (gradients[h].empty()) continue;
      parts[h] = gradients[h].subspan(segment.begin, segment.count);
      if (segment.sketch) parts[h] = sketches[h] = segment.sketch->of(parts[h]);
    }
    coding::encode<float>(weights, components, parts, payload.first(segment.length(components)));
    payload = payload.subspan(segment.length(components));
  }
}

Result<std::vector<std::uint32_t>> LayeredWord::decode(GradientCode& code, Survivors survivors,
                                                       Vectors payloads, std::span<float> sum) {
  const auto decoding = code.decoding_of(survivors);
  if (!decoding) return fail(decoding.error());
  std::vector<std::uint32_t> failed;
  std::size_t at = 0;
  for (Segment& segment : segments_) {
    const std::size_t length = segment.length(code.shape().components);
    std::vector<std::span<const float>> parts;
    for (const auto& payload : payloads) parts.push_back(payload.subspan(at, length));
    at += length;
    const std::span<float> values = sum.subspan(segment.begin, segment.count);
    if (!segment.sketch) {
      coding::decode<float>(**decoding, parts, values);
    } else if (!rebuild_sum(*segment.sketch, code, **decoding, survivors, parts, values)) {
      failed.push_back(segment.tensor);
    }
  }
  return failed;
}

}  // namespace paceline::coding
