#include "paceline/parameter_server/push/integrity.h"

#include <algorithm>
#include <cmath>
#include <limits>

#include "paceline/base/finite.h"
#include "paceline/parameter_server/quantization/norm_bound.h"

namespace paceline::parameter_server {
namespace {

// A worker states this norm if its sum of squares overflows.
constexpr double kOverflowNorm = std::numeric_limits<float>::max();
// Compression adds noise, and error feedback adds a part of earlier gradients. Both can exceed a
// tiny gradient many times, so the stated norm counts as at least kMinStatedNorm.
constexpr double kMaxNormRatio = 100;
constexpr double kMinStatedNorm = 1;

Status check_squares(const optim::Squares& squares, double stated_norm, BufferContent buffers) {
  const double norm = std::sqrt(squares.trained);
  if (!std::isfinite(norm) ||
      (buffers == BufferContent::Differences && !std::isfinite(squares.others)))
    return fail(Code::Corruption, "its values are not finite");
  const double limit = kMaxNormRatio * std::max(stated_norm, kMinStatedNorm);
  if (norm <= limit || stated_norm >= kOverflowNorm) return {};
  return fail(Code::Corruption, "its values are far larger than its stated norm");
}

}  // namespace

double norm_of_payloads(std::span<const core::PushPart> parts) {
  double sum = 0;
  for (const core::PushPart& part : parts) sum += sum_of_squares(floats(part.payload));
  return std::isfinite(sum) ? std::sqrt(sum) : kOverflowNorm;
}

Status check_values(processing::Processor& processor, const optim::Mean& values,
                    std::span<const ShardPart> parts, double stated_norm, BufferContent buffers) {
  return check_squares(optim::measure(processor, values, parts), stated_norm, buffers);
}

Status check_values(processing::Processor& processor, const DenseValues& values,
                    std::span<const ShardPart> parts, double stated_norm, BufferContent buffers) {
  if (!values.pieces.empty()) {
    optim::Squares bound = bound_squares(values);
    if (parts.empty()) bound.trained += bound.others;
    if (check_squares(bound, stated_norm, buffers)) return {};
  }
  return check_values(processor, values.alone(), parts, stated_norm, buffers);
}

}  // namespace paceline::parameter_server
