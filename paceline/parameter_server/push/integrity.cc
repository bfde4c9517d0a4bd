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

}  // namespace

double norm_of_payloads(std::span<const core::PushPart> parts) {
  double sum = 0;
  for (const core::PushPart& part : parts) sum += sum_of_squares(floats(part.payload));
  return std::isfinite(sum) ? std::sqrt(sum) : kOverflowNorm;
}

Status check_values(processing::Processor& processor, const optim::Mean& values,
                    std::span<const ShardPart> parts, double stated_norm, BufferContent buffers) {
  const optim::Squares squares = optim::measure(processor, values, parts);
  const double norm = std::sqrt(squares.trained);
  if (!std::isfinite(norm) ||
      (buffers == BufferContent::Differences && !std::isfinite(squares.others)))
    return fail(Code::Corruption, "its values are not finite");
  const double limit = kMaxNormRatio * std::max(stated_norm, kMinStatedNorm);
  if (norm <= limit || stated_norm >= kOverflowNorm) return {};
  return fail(Code::Corruption, "its values are far larger than its stated norm");
}

}  // namespace paceline::parameter_server
