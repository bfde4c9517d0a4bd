#include "paceline/parameter_server/push/integrity.h"

#include <algorithm>
#include <cmath>
#include <limits>

#include "paceline/base/finite.h"

namespace paceline::parameter_server {
namespace {

// A worker states this norm if its sum of squares overflows.
constexpr double kOverflowNorm = std::numeric_limits<float>::max();
// Compression adds noise, and error feedback adds a part of earlier gradients. Both can exceed a
// tiny gradient many times, so the stated norm counts as at least kMinStatedNorm.
constexpr double kMaxNormRatio = 100;
constexpr double kMinStatedNorm = 1;

// The result is finite if all values are.
double squared_norm_without_overflow(std::span<const float> values) {
  if (const double sum = sum_of_squares(values); std::isfinite(sum)) return sum;
  double sum = 0;
  for (const float value : values) sum += double{value} * double{value};
  return sum;
}

}  // namespace

double norm_of_payloads(std::span<const core::PushPart> parts) {
  double sum = 0;
  for (const core::PushPart& part : parts) sum += sum_of_squares(floats(part.payload));
  return std::isfinite(sum) ? std::sqrt(sum) : kOverflowNorm;
}

Status check_values(std::span<const float> values, std::span<const ShardPart> parts,
                    double stated_norm, BufferContent buffers) {
  double squares = 0;
  bool are_others_finite = true;
  for (const ShardPart& part : parts) {
    const auto own = values.first(std::min<std::size_t>(part.count, values.size()));
    values = values.subspan(own.size());
    if (part.kind == TensorKind::Trained) {
      squares += squared_norm_without_overflow(own);
    } else if (buffers == BufferContent::Differences) {
      are_others_finite = are_others_finite && is_finite(own);
    }
  }
  const double norm = std::sqrt(squares + squared_norm_without_overflow(values));
  if (!are_others_finite || !std::isfinite(norm))
    return fail(Code::Corruption, "its values are not finite");
  const double limit = kMaxNormRatio * std::max(stated_norm, kMinStatedNorm);
  if (norm <= limit || stated_norm >= kOverflowNorm) return {};
  return fail(Code::Corruption, "its values are far larger than its stated norm");
}

}  // namespace paceline::parameter_server
