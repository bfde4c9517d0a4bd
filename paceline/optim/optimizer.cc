#include "paceline/optim/optimizer.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/processing/residence.h"

namespace paceline::optim {

Optimizer::Optimizer(const OptimizerConfig& config, std::size_t size,
                     processing::Processor& processor)
    : config_(config),
      processor_(processor),
      keys_(state_keys(config)),
      scalars_(find_traits(config.name)->scalars) {
  while (vectors_.size() < keys_.size()) vectors_.push_back(processor.allocate(size));
}

float* Optimizer::vector(std::string_view key) {
  const auto index = static_cast<std::size_t>(std::ranges::find(keys_, key) - keys_.begin());
  PACELINE_CHECK(index < vectors_.size(), "the first config has asked for this state");
  return vectors_[index].data();
}

OptimizerState Optimizer::state() {
  OptimizerState state{.scalars = scalars_};
  for (processing::Vector& each : vectors_) state.vectors.push_back(each.span());
  return state;
}

void Optimizer::relocate() {
  for (processing::Vector& each : vectors_) processing::relocate(processor_, each);
}

Result<std::unique_ptr<Optimizer>> make_optimizer(const OptimizerConfig& config, std::size_t size,
                                                  processing::Processor& processor) {
  if (auto ok = check(config); !ok) return fail(ok.error());
  return find_traits(config.name)->make(config, size, processor);
}

}  // namespace paceline::optim
