#include "paceline/parameter_server/coordinator/clipping.h"

#include <algorithm>
#include <cmath>
#include <map>

namespace paceline::core::ps {
namespace {

// Each server has named the product in its report of one of the two pushes, or of both.
double inner_product(const PendingPush& first, const PendingPush& second) {
  std::map<std::uint32_t, double> by_server;
  for (const auto& [push, other] : {std::pair(&first, second.id), std::pair(&second, first.id)}) {
    if (const auto found = push->products.find(other); found != push->products.end())
      by_server.insert(found->second.begin(), found->second.end());
  }
  double sum = 0;
  for (const auto& [server, value] : by_server) sum += value;
  return sum;
}

}  // namespace

void add_clipping(protocol::Update& update, std::span<const PendingPush> pushes) {
  constexpr double kEpsilon = 1e-6;  // As in torch.nn.utils.clip_grad_norm_.
  double max_norm = 0;
  for (const PendingPush& push : pushes) {
    max_norm = std::max(max_norm, static_cast<double>(push.reduction.max_norm));
    update.max_value = std::max(update.max_value, push.reduction.max_value);
  }
  if (max_norm == 0 || update.weight == 0 || update.weights.size() != pushes.size()) return;
  const auto share = [&](std::size_t i) {
    return static_cast<double>(update.weights[i]) / static_cast<double>(update.weight);
  };
  double square = 0;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    square += std::pow(share(i) * pushes[i].norm, 2);
    for (std::size_t j = 0; j < i; ++j)
      square += 2 * share(i) * share(j) * inner_product(pushes[i], pushes[j]);
  }
  const double norm = std::sqrt(std::max(0.0, square));
  update.gradient_scale = static_cast<float>(std::min(1.0, max_norm / (norm + kEpsilon)));
}

}  // namespace paceline::core::ps
