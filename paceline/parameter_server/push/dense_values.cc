#include "paceline/parameter_server/push/dense_values.h"

#include <algorithm>

namespace paceline::parameter_server {

std::size_t DenseValues::plain_size() const {
  if (pieces.empty()) return size_of(payload);
  return (pieces.back().first + pieces.back().count()) * sizeof(float);
}

void DenseValues::add_to(optim::Mean& mean, float weight) const {
  if (pieces.empty()) return mean.add(floats(payload), weight);
  mean.add(payload->bytes(), pieces, weight);
}

optim::Mean DenseValues::alone() const {
  optim::Mean mean(plain_size() / sizeof(float), 1);
  add_to(mean, 1);
  return mean;
}

std::span<const float> DenseValues::buffer(std::size_t first, std::size_t count) const {
  const auto piece = std::ranges::lower_bound(pieces, first, {}, &kernels::Piece::first);
  const std::span<const float> all = floats(payload);
  const std::size_t place = piece == pieces.end() ? first : piece->offset / sizeof(float);
  const std::span<const float> rest = all.subspan(std::min(place, all.size()));
  return rest.first(std::min(count, rest.size()));
}

}  // namespace paceline::parameter_server
