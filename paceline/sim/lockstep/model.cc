#include "paceline/sim/lockstep/model.h"

#include "paceline/base/random.h"

namespace paceline::sim::lockstep {

void stir(std::span<float> padding, std::uint64_t step, float size) {
  std::uint64_t state = Rng(step).next();
  for (float& value : padding) {
    state = state * 6364136223846793005U + 1;
    value += size * (static_cast<float>(state >> 48U) / 16384 - 2);
  }
}

}  // namespace paceline::sim::lockstep
