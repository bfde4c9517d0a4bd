#include "paceline/sim/lockstep/model.h"

namespace paceline::sim::lockstep {

void stir(std::span<float> padding, std::uint64_t step, float size) {
  std::uint64_t state = Rng(step).next();
  for (float& value : padding) {
    state = state * 6364136223846793005U + 1;
    value += size * (static_cast<float>(state >> 48U) / 16384 - 2);
  }
}

bool Program::skips(std::uint64_t step, std::uint32_t worker, std::uint32_t workers) const {
  if (skips_every == 0 || (step + 1) % skips_every != 0) return false;
  return !skips_alone || step / skips_every % workers == worker;
}

}  // namespace paceline::sim::lockstep
