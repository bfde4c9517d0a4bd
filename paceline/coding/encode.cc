#include "paceline/coding/encode.h"

#include <algorithm>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/coding/weighted_sum.h"

namespace paceline::coding {
namespace {

// Returns component c of a vector. The result omits the padding, so it may be shorter or empty.
template <typename T>
std::span<T> component(std::span<T> vector, std::size_t c, std::size_t length) {
  const std::size_t begin = std::min(c * length, vector.size());
  return vector.subspan(begin, std::min(length, vector.size() - begin));
}

}  // namespace

template <typename T>
void encode(std::span<const double> weights, std::uint32_t components,
            std::span<const std::span<const T>> gradients, std::span<T> payload) {
  PACELINE_CHECK(gradients.size() * components == weights.size(),
                 "a gradient for each partition held");
  std::vector<Term<T>> terms;
  terms.reserve(weights.size());
  for (std::size_t h = 0; h < gradients.size(); ++h) {
    if (gradients[h].empty()) continue;
    PACELINE_CHECK(component_length(gradients[h].size(), components) == payload.size(),
                   "a payload is a component of the gradient");
    for (std::uint32_t c = 0; c < components; ++c) {
      terms.push_back({weights[h * components + c], component(gradients[h], c, payload.size())});
    }
  }
  weighted_sum(payload, std::span<const Term<T>>(terms));
}

template <typename T>
void decode(const Coefficients& decoding, std::span<const std::span<const T>> payloads,
            std::span<T> sum) {
  PACELINE_CHECK(payloads.size() == decoding.columns, "a payload for each survivor");
  const std::size_t length =
      component_length(sum.size(), static_cast<std::uint32_t>(decoding.rows));
  std::vector<Term<T>> terms(payloads.size());
  for (std::size_t c = 0; c < decoding.rows; ++c) {
    const std::span<T> out = component(sum, c, length);
    for (std::size_t i = 0; i < payloads.size(); ++i) {
      PACELINE_CHECK(payloads[i].size() == length, "payloads have the length of a component");
      terms[i] = {decoding.at(c, i), payloads[i].first(out.size())};
    }
    weighted_sum(out, std::span<const Term<T>>(terms));
  }
}

template void encode(std::span<const double>, std::uint32_t,
                     std::span<const std::span<const float>>, std::span<float>);
template void encode(std::span<const double>, std::uint32_t,
                     std::span<const std::span<const double>>, std::span<double>);
template void decode(const Coefficients&, std::span<const std::span<const float>>,
                     std::span<float>);
template void decode(const Coefficients&, std::span<const std::span<const double>>,
                     std::span<double>);

}  // namespace paceline::coding
