#include "paceline/lockstep/audit/readings.h"

#include <algorithm>
#include <cmath>

namespace paceline::core::lockstep {
namespace {

using Field = std::vector<float> protocol::Sketch::Entry::*;
constexpr Field kGradient = &protocol::Sketch::Entry::gradient;

// Floor for the denominator of a relative error, because a tiny gradient is mostly rounding noise.
// A gradient counts as at least this share of the largest one so far. Each group of its tensors
// counts as at least this share of the whole.
constexpr double kLeastSize = 0.02;
// Share of the movement between two windows that a straight line may fail to explain.
constexpr double kCurvature = 0.25;

// Sums of squares.
struct Squares {
  double error = 0;
  double size = 0;
  double movement = 0;
  double reference = 0;

  void add(const Squares& other) {
    error += other.error;
    size += other.size;
    movement += other.movement;
    reference += other.reference;
  }
};

struct Deviation {
  Squares total;
  bool is_explained = true;  // by rounding, or by a smooth schedule in the loss
};

// Compares the sum of some readings with the reference.
struct Comparer {
  const Reading& reference;
  std::vector<const Reading*> parts = {};
  std::vector<const Reading*> repeats = {};  // [parts] A part without a repeat stands here itself.
  std::size_t entries = SIZE_MAX;  // A script may have further backward passes in some steps.
  double tolerance = 0;
  double earlier_norm = 0;
  bool may_overflow = false;

  Deviation deviation(Field field, bool is_sum) const;
  Squares number(Field field, std::size_t entry, std::size_t index, bool is_sum) const;
};

// A plain loop may compute the parts in later iterations than the reference. If its loss follows a
// schedule, such as a weight that grows with the iteration, the parts then differ harmlessly. So
// this extrapolates linearly from a part and its repeat to the iteration of the reference.
Squares Comparer::number(Field field, std::size_t entry, std::size_t index, bool is_sum) const {
  const auto value = [&](const Reading& reading) -> double {
    const std::vector<float>& values = reading.sketch->entries[entry].*field;
    return index < values.size() ? values[index] : 0;
  };
  double weights = 0;
  for (const Reading* part : parts) weights += part->sketch->entries[entry].weight;
  double sum = 0;
  double size = 0;
  double movement = 0;
  for (std::size_t p = 0; p < parts.size(); ++p) {
    const double weight = parts[p]->sketch->entries[entry].weight;
    if (!(weight > 0)) continue;
    const double share = is_sum ? 1 : weight / weights;
    const double first = value(*parts[p]);
    const double change = value(*repeats[p]) - first;
    const double window = parts[p]->window;
    const double slope = change / std::max(1.0, repeats[p]->window - window);
    sum += share * (first + slope * (reference.window - window));
    size += share * std::abs(first);
    movement += share * std::abs(change);
  }
  const double whole = value(reference);
  if (!std::isfinite(whole) || (may_overflow && !std::isfinite(sum))) return {};
  if (!std::isfinite(sum)) return {.error = HUGE_VAL, .reference = whole * whole};
  return {(sum - whole) * (sum - whole), size * size, movement * movement, whole * whole};
}

// Each group is judged by itself, because Adam gives a small tensor as large a step as any other.
Deviation Comparer::deviation(Field field, bool is_sum) const {
  Deviation found;
  for (std::size_t entry = 0; entry < entries; ++entry) {
    const std::size_t count = (reference.sketch->entries[entry].*field).size();
    std::vector<Squares> groups(count / protocol::kSketchColumns + 1);
    for (std::size_t index = 0; index < count; ++index)
      groups[index / protocol::kSketchColumns].add(number(field, entry, index, is_sum));
    Squares all;
    for (const Squares& group : groups) all.add(group);
    const double least = field == kGradient ? std::max(std::sqrt(all.size), earlier_norm) : 0;
    for (const Squares& group : groups) {
      const double rounding = tolerance * (std::sqrt(group.size) + kLeastSize * least);
      found.is_explained &=
          std::sqrt(group.error) <= rounding + kCurvature * std::sqrt(group.movement);
    }
    found.total.add(all);
  }
  return found;
}

Comparer comparer_of(std::span<const Reading> readings, double earlier_norm, bool may_overflow) {
  Comparer comparer{
      .reference = readings.front(), .earlier_norm = earlier_norm, .may_overflow = may_overflow};
  for (const Reading& reading : readings) {
    comparer.entries = std::min(comparer.entries, reading.sketch->entries.size());
    comparer.tolerance = std::max(comparer.tolerance, reading.sketch->tolerance);
    if (reading.role != Reading::Role::Part) continue;
    const auto repeat = std::ranges::find_if(readings, [&](const Reading& other) {
      return other.role == Reading::Role::Repeat && other.range == reading.range;
    });
    comparer.parts.push_back(&reading);
    comparer.repeats.push_back(repeat == readings.end() ? &reading : &*repeat);
  }
  return comparer;
}

}  // namespace

Comparison compare(std::span<const Reading> readings, double earlier_norm, bool may_overflow) {
  using enum Comparison::Result;
  Comparer comparer = comparer_of(readings, earlier_norm, may_overflow);
  const Deviation mean = comparer.deviation(kGradient, false);
  const double norm = std::sqrt(mean.total.reference);
  if (!(norm > 0)) return {Blind};
  const bool do_buffers_agree =
      comparer.deviation(&protocol::Sketch::Entry::buffers, false).is_explained;
  Comparison found{mean.is_explained ? Mean : Sum, 0, norm};
  found.has_schedule = std::sqrt(mean.total.movement) > comparer.tolerance * norm;
  if (do_buffers_agree && (mean.is_explained || comparer.deviation(kGradient, true).is_explained))
    return found;

  const double error = std::sqrt(mean.total.error);
  found.result = PartsDiffer;
  found.error = do_buffers_agree ? error / norm : HUGE_VAL;
  for (const Reading& reading : readings) {
    if (reading.sketch->draws != comparer.reference.sketch->draws) return {FreeDraws};
    if (reading.role != Reading::Role::CrossCheck) continue;
    comparer.parts = comparer.repeats = {&reading};
    if (comparer.deviation(kGradient, false).is_explained) continue;
    found.result = WorkersDiffer;
    found.deviant = reading.worker;
  }
  if (!mean.is_explained && std::sqrt(mean.total.movement) > kCurvature * error)
    found.result = Moves;
  return found;
}

std::vector<protocol::Range> cut_for_audit(std::uint64_t size, const sync::Batching& batch) {
  // Some scripts need even parts. But if the run may slice micro-batches, the audit must do so too.
  const bool takes_pairs = batch.prefers_pairs && batch.multiple % 2 == 1 && batch.grain != 2 &&
                           size / 2 >= batch.least + batch.multiple;
  const std::uint64_t unit = batch.multiple * (takes_pairs ? 2 : 1);
  const std::uint64_t units = size / unit;
  const std::uint64_t least = (batch.least + unit - 1) / unit;
  if (units < 2 * least) return {{0, size}};
  std::uint64_t first = units / 2;
  const bool is_edge = batch.grain > unit && first * unit % batch.grain == 0;
  const std::uint64_t shift = is_edge ? least : 1 - units % 2;
  if (first >= least + shift) first -= shift;
  return {{0, first * unit}, {first * unit, size - first * unit}};
}

}  // namespace paceline::core::lockstep
