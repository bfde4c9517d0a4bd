#include "paceline/audit/comparison.h"

#include <algorithm>
#include <cmath>

namespace paceline::audit {
namespace {

using Field = std::vector<float> protocol::Sketch::Entry::*;
constexpr Field kGradient = &protocol::Sketch::Entry::gradient;

// Floor for the denominator of a relative error, because a tiny gradient is mostly rounding noise.
// A gradient counts as at least this share of the largest one so far. Each group of its tensors
// counts as at least this share of the whole.
constexpr double kMinSize = 0.02;
// Share of the movement between two windows that a straight line may fail to explain.
constexpr double kCurvature = 0.25;
// Limits for an error, over the change that dither makes. We have measured up to 1.0 for a whole
// gradient. The few values of one group scatter more, and have reached 1.5.
constexpr double kOverDither = 1.5;
constexpr double kGroupOverDither = 3;
// A larger relative error may hide a gross fault, even if rounding can explain it.
constexpr double kMaxRounding = 0.25;

// Sums of squares.
struct Squares {
  double error = 0;
  double size = 0;
  double movement = 0;
  double reference = 0;

  bool is_within(double rounding) const {
    return std::sqrt(error) <= rounding + kCurvature * std::sqrt(movement);
  }
  void add(const Squares& other) {
    error += other.error;
    size += other.size;
    movement += other.movement;
    reference += other.reference;
  }
};

struct Deviation {
  Squares total;
  bool is_explained = true;            // by rounding, or by a smooth schedule in the loss
  std::vector<double> of_groups = {};  // Relative errors, entry by entry.

  double relative() const { return total.size > 0 ? std::sqrt(total.error / total.size) : 0; }
  double of_group(std::size_t group) const {
    return std::max(relative(), group < of_groups.size() ? of_groups[group] : 0);
  }
};

// Compares the sum of some passes with the reference.
struct Comparer {
  const AuditPass& reference;
  std::vector<const AuditPass*> parts = {};
  std::vector<const AuditPass*> repeats = {};  // [parts] The repeat, or else the part itself.
  std::size_t entries = SIZE_MAX;  // A script may have further backward passes in some steps.
  double tolerance = 0;
  double earlier_norm = 0;
  bool may_overflow = false;
  Deviation dither = {};  // Of the dithered gradient, if it is known.

  double limit() const { return tolerance + kOverDither * dither.relative(); }
  Deviation deviation(Field field, bool is_sum) const;
  Squares number(Field field, std::size_t entry, std::size_t index, bool is_sum) const;
};

// A plain loop may compute the parts in later iterations than the reference. If its loss follows a
// schedule, such as a weight that grows with the iteration, the parts then differ harmlessly. So
// this extrapolates linearly from a part and its repeat to the iteration of the reference.
Squares Comparer::number(Field field, std::size_t entry, std::size_t index, bool is_sum) const {
  const auto value = [&](const AuditPass& pass) -> double {
    const std::vector<float>& values = pass.sketch->entries[entry].*field;
    return index < values.size() ? values[index] : 0;
  };
  const auto weight_of = [&](const AuditPass& part) {  // g(ABC) = g(CBC) + g(AAC) - g(CAC)
    return (part.swaps == kSwaps - 1 ? -1 : 1) * part.sketch->entries[entry].weight;
  };
  double weights = 0;
  for (const AuditPass* part : parts) weights += weight_of(*part);
  double sum = 0;
  double size = 0;
  double movement = 0;
  for (std::size_t p = 0; p < parts.size(); ++p) {
    if (!(parts[p]->sketch->entries[entry].weight > 0)) continue;
    const double share = is_sum ? 1 : weight_of(*parts[p]) / weights;
    const double first = value(*parts[p]);
    const double change = value(*repeats[p]) - first;
    const double window = parts[p]->window;
    const double slope = change / std::max(1.0, repeats[p]->window - window);
    sum += share * (first + slope * (reference.window - window));
    size += std::abs(share * first);
    movement += std::abs(share * change);
  }
  const double whole = value(reference);
  if (!std::isfinite(whole) || (may_overflow && !std::isfinite(sum))) return {};
  if (!std::isfinite(sum)) return {.error = HUGE_VAL, .reference = whole * whole};
  return {(sum - whole) * (sum - whole), size * size, movement * movement, whole * whole};
}

// Each group is judged by itself, because Adam gives a small tensor as large a step as any other.
Deviation Comparer::deviation(Field field, bool is_sum) const {
  Deviation found;
  double sizes = 0;  // Sum of the groups' squares, with their floors.
  for (std::size_t entry = 0; entry < entries; ++entry) {
    const std::size_t count = (reference.sketch->entries[entry].*field).size();
    std::vector<Squares> groups(count / protocol::kSketchColumns + 1);
    for (std::size_t index = 0; index < count; ++index)
      groups[index / protocol::kSketchColumns].add(number(field, entry, index, is_sum));
    Squares all;
    for (const Squares& group : groups) all.add(group);
    const double min_norm = field == kGradient ? std::max(std::sqrt(all.size), earlier_norm) : 0;
    for (const Squares& group : groups) {
      const double size = std::sqrt(group.size) + kMinSize * min_norm;
      const double amplified = field == kGradient ? dither.of_group(found.of_groups.size()) : 0;
      found.is_explained &= group.is_within((tolerance + kGroupOverDither * amplified) * size);
      found.of_groups.push_back(size > 0 ? std::sqrt(group.error) / size : 0);
      sizes += size * size;
    }
    found.total.add(all);
  }
  if (dither.relative() > 0)
    found.is_explained &= found.total.is_within(limit() * std::sqrt(sizes));
  return found;
}

Comparer comparer_of(std::span<const AuditPass> passes, double earlier_norm, bool may_overflow) {
  Comparer comparer{
      .reference = passes.front(), .earlier_norm = earlier_norm, .may_overflow = may_overflow};
  for (const AuditPass& pass : passes) {
    if (pass.role == AuditPass::Role::Control) continue;
    comparer.entries = std::min(comparer.entries, pass.sketch->entries.size());
    comparer.tolerance = std::max(comparer.tolerance, pass.sketch->tolerance);
    if (pass.role != AuditPass::Role::Part) continue;
    const auto repeat = std::ranges::find_if(passes, [&](const AuditPass& other) {
      return other.role == AuditPass::Role::Repeat && other.range == pass.range;
    });
    comparer.parts.push_back(&pass);
    comparer.repeats.push_back(repeat == passes.end() ? &pass : &*repeat);
  }
  return comparer;
}

Comparison compare_parts(Comparer comparer, std::span<const AuditPass> passes) {
  using enum Comparison::Result;
  const Deviation mean = comparer.deviation(kGradient, false);
  const double norm = std::sqrt(mean.total.reference);
  if (!(norm > 0)) return {NoGradient};
  const bool do_buffers_agree =
      comparer.deviation(&protocol::Sketch::Entry::buffers, false).is_explained;
  const Deviation sum = comparer.deviation(kGradient, true);
  // A limit from dither may be wide enough for both. A converged gradient is a mean in any case.
  const bool is_closer = comparer.dither.relative() > 0 && sum.total.error < mean.total.error;
  const bool is_sum = sum.is_explained && (!mean.is_explained || is_closer);
  Comparison found{is_sum ? Sum : Mean, std::sqrt((is_sum ? sum : mean).total.error) / norm, norm};
  found.limit = comparer.limit();
  found.has_schedule = std::sqrt(mean.total.movement) > comparer.tolerance * norm;
  if (do_buffers_agree && (mean.is_explained || is_sum)) return found;

  const double error = std::sqrt(mean.total.error);
  found.result = PartsDiffer;
  found.error = do_buffers_agree ? error / norm : HUGE_VAL;
  for (const AuditPass& pass : passes) {
    if (pass.role == AuditPass::Role::Control) continue;
    if (pass.sketch->draws != comparer.reference.sketch->draws) return {Unseeded};
    if (pass.role != AuditPass::Role::CrossCheck) continue;
    comparer.parts = comparer.repeats = {&pass};
    if (comparer.deviation(kGradient, false).is_explained) continue;
    found.result = WorkersDiffer;
    found.differing = pass.worker;
  }
  if (!mean.is_explained && std::sqrt(mean.total.movement) > kCurvature * error)
    found.result = Unstable;
  return found;
}

struct Controls {
  enum class Swaps : std::uint8_t { AddUp, Differ, Incomparable };
  Swaps swaps;
  Deviation dither;
};

// `controls` has the swaps in the order of their numbers, and then the dithered pass.
Controls read_controls(std::span<const AuditPass> controls, const Comparer& usual) {
  using enum Controls::Swaps;
  const protocol::Sketch& first = *controls.front().sketch;
  const auto deviation = [&](std::span<const AuditPass> others, double tolerance) {
    Comparer comparer{.reference = controls.front(),
                      .entries = first.entries.size(),
                      .tolerance = tolerance,
                      .earlier_norm = usual.earlier_norm,
                      .may_overflow = usual.may_overflow};
    for (const AuditPass& other : others) {
      comparer.entries = std::min(comparer.entries, other.sketch->entries.size());
      comparer.parts.push_back(&other);
    }
    comparer.repeats = comparer.parts;
    return comparer.deviation(kGradient, false);
  };
  Deviation dither = deviation(controls.last(1), 0);
  if (!std::isfinite(dither.relative())) dither = {};

  const std::span<const AuditPass> swapped = controls.subspan(1, kSwaps - 1);
  bool has_same_shapes = true;
  bool has_same_weights = true;
  for (const AuditPass& other : swapped) {
    constexpr auto kWeight = &protocol::Sketch::Entry::weight;
    has_same_shapes &= other.sketch->shapes == first.shapes;
    has_same_weights &=
        std::ranges::equal(other.sketch->entries, first.entries, {}, kWeight, kWeight);
  }
  // The limit is relative to three gradients together. With equal weights the backward passes have
  // one scale, so they round alike too, and the tolerance of one gradient is enough.
  const Deviation swaps = deviation(swapped, usual.tolerance / (has_same_weights ? 3 : 1));
  if (!(swaps.total.reference > 0)) return {Incomparable, dither};
  return {swaps.is_explained ? AddUp : has_same_shapes ? Differ : Incomparable, dither};
}

Comparison compare_with_controls(Comparer comparer, std::span<const AuditPass> passes) {
  using enum Comparison::Result;
  using enum Controls::Swaps;
  Comparison tight = compare_parts(comparer, passes);
  const bool has_controls = passes.back().role == AuditPass::Role::Control;
  if (!has_controls || tight.result <= NoGradient || tight.result == Unseeded) return tight;

  const Controls controls = read_controls(passes.last(kSwaps + 1), comparer);
  comparer.dither = controls.dither;
  Comparison loose = compare_parts(comparer, passes);
  if (loose.result > Sum) return loose;
  // The swaps run in different iterations, so a loss that moves makes them differ too.
  const bool is_coupled = controls.swaps == Differ && !tight.has_schedule;
  const bool is_severe = loose.error > kMaxRounding;
  if (is_coupled || (is_severe && controls.swaps != AddUp)) {
    if (tight.result == WorkersDiffer) tight.result = PartsDiffer;  // Their GPUs may differ.
    return tight;
  }
  using enum Comparison::Evidence;
  loose.evidence = controls.swaps == AddUp && !is_severe ? Swaps : Dither;
  return loose;
}

// A script may start a new state when its batch size changes, so only a pass of the same size shows
// that state.
bool differs_from_repeat(Comparer comparer, std::span<const AuditPass> passes) {
  const auto repeat = std::ranges::find_if(passes, [&](const AuditPass& pass) {
    return pass.role == AuditPass::Role::Repeat && pass.range == comparer.reference.range;
  });
  if (repeat == passes.end()) return false;
  comparer.parts = comparer.repeats = {&*repeat};
  return !comparer.deviation(kGradient, false).is_explained;
}

}  // namespace

Comparison compare(std::span<const AuditPass> passes, double earlier_norm, bool may_overflow) {
  const Comparer comparer = comparer_of(passes, earlier_norm, may_overflow);
  const Comparison found = compare_with_controls(comparer, passes);
  const bool adds_up = found.result <= Comparison::Result::Sum;
  if (adds_up && differs_from_repeat(comparer, passes)) return {Comparison::Result::Stateful};
  return found;
}

std::vector<protocol::Range> cut_for_audit(std::uint64_t size, const sync::Batching& batch) {
  // Some scripts need even parts. But if the run may slice micro-batches, the audit must do so too.
  const bool takes_pairs = batch.prefers_pairs && batch.multiple % 2 == 1 && batch.grain != 2 &&
                           size / 2 >= batch.min_part + batch.multiple;
  const std::uint64_t grain = batch.multiple * (takes_pairs ? 2 : 1);
  const std::uint64_t grains = size / grain;
  const std::uint64_t min_grains = (batch.min_part + grain - 1) / grain;
  if (grains < 2 * min_grains) return {{0, size}};
  std::uint64_t first = grains / 2;
  const bool is_edge = batch.grain > grain && first * grain % batch.grain == 0;
  const std::uint64_t shift = is_edge ? min_grains : 1 - grains % 2;
  if (first >= min_grains + shift) first -= shift;
  return {{0, first * grain}, {first * grain, size - first * grain}};
}

}  // namespace paceline::audit
