#include "paceline/optim/update.h"

#include <algorithm>

#include "paceline/base/check.h"

namespace paceline::optim {

Clipping Clipping::of(double norm, float max_norm, float max_value) {
  constexpr double kEpsilon = 1e-6;  // As in torch.nn.utils.clip_grad_norm_.
  const double scale = max_norm > 0 ? static_cast<double>(max_norm) / (norm + kEpsilon) : 1;
  return {static_cast<float>(std::min(scale, 1.0)), max_value};
}

void run_update(processing::Processor& processor, const Mean& mean,
                std::span<const kernels::UpdateBlock> blocks, std::span<float> weights,
                std::span<float> snapshot, const Clipping& clipping) {
  PACELINE_CHECK(mean.size() == weights.size(), "a gradient for each parameter");
  PACELINE_CHECK(snapshot.empty() || snapshot.size() == weights.size(), "a place for each weight");
  const kernels::Update update{.mean = mean.kernel(),
                               .blocks = blocks.data(),
                               .weights = weights.data(),
                               .snapshot = snapshot.empty() ? nullptr : snapshot.data(),
                               .streams = processing::should_stream(snapshot.size()),
                               .gradient_scale = clipping.gradient_scale,
                               .max_value = clipping.max_value};
  processor.run(update, mean.launch(blocks.size()));
}

}  // namespace paceline::optim
