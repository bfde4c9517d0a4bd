#include "paceline/parameter_server/coordinator/split_advice.h"

#include <algorithm>
#include <cstdint>
#include <map>

#include "paceline/base/text.h"

namespace paceline::parameter_server {

std::optional<std::string> SplitAdvice::tick() {
  // The costs need some parts of two sizes, and a run of a few seconds needs no advice.
  constexpr std::uint64_t kMinBatches = 48;
  constexpr Duration kMinTime = std::chrono::seconds(10);
  constexpr double kMinGain = 1.25;
  const bool is_measured = stats_.samples.applied >= stats_.samples.before + kMinBatches &&
                           stats_.last_applied >= stats_.started + kMinTime;
  if (has_advised_ || !is_measured || roster_.ready_count() < 2) return std::nullopt;
  if (!roster_.split().is_split() || !strategy_.policy().is_asynchronous()) return std::nullopt;
  const double gain = gain_of_whole_batches();
  if (gain < kMinGain) return std::nullopt;
  has_advised_ = true;
  return cat("small parts of a batch are expensive here, so --split-batches off would be about ",
             fixed(gain, 1),
             " times as fast. The price is staler gradients, which can cost a fifth of the "
             "learning, and a wrong count in a loop that counts its own steps");
}

double SplitAdvice::gain_of_whole_batches() const {
  const std::map<WorkerId, Pace> paces = costs_.paces_of(roster_.ready_workers());
  const core::BatchSplit& split = roster_.split();
  const double min_share =
      static_cast<double>(split.min_part) / static_cast<double>(split.positions);
  double whole = 0;  // Batches per second, like `in_parts`.
  double in_parts = 0;
  for (const auto& [id, share] : shares_of(paces)) {
    whole += 1 / paces.at(id).seconds(1);
    in_parts += share / paces.at(id).seconds(share);
  }
  // Each batch needs a step of the main worker.
  if (const auto main = paces.find(roster_.machines().main()); main != paces.end())
    in_parts = std::min(in_parts, 1 / main->second.seconds(min_share));
  return whole / in_parts;
}

}  // namespace paceline::parameter_server
