#include "paceline/lockstep/coordinator/recovery/drift.h"

#include <algorithm>
#include <bit>
#include <cmath>

namespace paceline::lockstep {
namespace {

constexpr double kOutlierFactor = 10;
constexpr double kFarMove = 0.1;  // relative to the weights
constexpr double kBfloat16Rounding = 1.0 / 256;
constexpr double kIntervalOverRepair = 50;      // Repairs take 2% of the time.
constexpr double kUnequalNorms = 1.02;          // Clipping in bfloat16 explains less.
constexpr std::uint64_t kUnequalSteps = 3;      // One such step may be the fault of a machine.
constexpr std::uint64_t kStepsToForget = 1000;  // Rare faults must not add up over days.

// Both 16-bit types leave the last 13 bits of a float empty.
bool differ_in_16_bits(const std::vector<float>& sample, const std::vector<float>& reference) {
  const auto is_short = [](float value) { return std::bit_cast<std::uint32_t>(value) % 8192 == 0; };
  for (std::size_t i = 0; i < std::min(sample.size(), reference.size()); ++i) {
    if (sample[i] != reference[i] && is_short(sample[i]) && is_short(reference[i])) return true;
  }
  return false;
}

// Returns the norm of the difference over the norm of `reference`, for the weights that both have.
double relative_distance(const std::vector<float>& sample, const std::vector<float>& reference) {
  double difference = 0;
  double norm = 0;
  for (std::size_t i = 0; i < std::min(sample.size(), reference.size()); ++i) {
    const double own = sample[i];
    const double other = reference[i];
    if (!std::isfinite(other)) continue;
    if (!std::isfinite(own)) return HUGE_VAL;
    difference += (own - other) * (own - other);
    norm += other * other;
  }
  return difference == 0 ? 0 : std::sqrt(difference / std::max(norm, 1e-30));
}

// Returns the worker whose value is above `min_value`, and far above any other worker's.
std::optional<WorkerId> far_above(const std::map<WorkerId, double>& values, double min_value) {
  if (values.size() < 2) return std::nullopt;
  const auto top =
      *std::ranges::max_element(values, {}, [](const auto& entry) { return entry.second; });
  for (const auto& [worker, usual] : values) {
    if (worker != top.first && top.second <= std::max(min_value, kOutlierFactor * usual))
      return std::nullopt;
  }
  return top.first;
}

bool have_unequal_norms(const std::map<WorkerId, DriftCheck::Evidence>& workers) {
  double min_norm = HUGE_VAL;
  double max_norm = 0;
  for (const auto& [worker, evidence] : workers) {
    if (!std::isnormal(evidence.norm)) continue;
    min_norm = std::min(min_norm, evidence.norm);
    max_norm = std::max(max_norm, evidence.norm);
  }
  return max_norm > kUnequalNorms * min_norm;
}

}  // namespace

// Weights of 16 bits that differ by one rounding are not repaired, because they would differ again
// after a few steps.
bool Drift::needs_copy(double price, double elapsed) const {
  if (has_16_bits && distance < kBfloat16Rounding) return false;
  return is_severe() || elapsed >= kIntervalOverRepair * price;
}

DriftCheck::Comparison DriftCheck::compare(const std::map<WorkerId, Evidence>& workers) {
  std::map<WorkerId, double> norms;
  std::map<WorkerId, double> moves;
  for (const auto& [worker, evidence] : workers) {
    if (evidence.norm != 0) norms[worker] = std::isnan(evidence.norm) ? HUGE_VAL : evidence.norm;
    if (!evidence.sample.empty()) moves[worker] = relative_distance(evidence.sample, agreed_);
  }
  Comparison comparison{.corrupt = far_above(norms, 0)};
  if (!comparison.corrupt) comparison.corrupt = far_above(moves, kFarMove);
  if (comparison.corrupt) moves.erase(*comparison.corrupt);
  comparison.has_unequal_norms = !comparison.corrupt && have_unequal_norms(workers);
  equal_steps_ = comparison.has_unequal_norms ? 0 : equal_steps_ + 1;
  if (equal_steps_ == kStepsToForget) unequal_steps_ = 0;
  if (comparison.has_unequal_norms)
    comparison.has_own_gradients = ++unequal_steps_ >= kUnequalSteps;

  // The reference is the sample that most others are close to. In a tie the lowest rank wins.
  const std::vector<float>* reference = nullptr;
  std::size_t max_close = 0;
  for (const auto& entry : moves) {
    const std::vector<float>& sample = workers.at(entry.first).sample;
    const auto close =
        static_cast<std::size_t>(std::ranges::count_if(moves, [&](const auto& other) {
          return relative_distance(sample, workers.at(other.first).sample) < 1e-3;
        }));
    if (close <= max_close) continue;
    reference = &sample;
    max_close = close;
    if (2 * max_close > moves.size()) break;
  }
  if (reference == nullptr) return comparison;
  agreed_ = *reference;
  for (const auto& entry : moves) {
    const std::vector<float>& sample = workers.at(entry.first).sample;
    const Drift drift{relative_distance(sample, agreed_), differ_in_16_bits(sample, agreed_)};
    if (drift.is_notable()) comparison.drift[entry.first] = drift;
  }
  return comparison;
}

}  // namespace paceline::lockstep
